// Package reach keeps a worker's mark "behind NAT" true after its join.
//
// A Follower looks at the results of the path prober, and asks the managers to call the node only when those give a reason. decide.go has
// the rules, and record.go remembers a mark that no operator has set.
//
// Follower.Run is the only goroutine.
package reach

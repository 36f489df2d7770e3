// Package timeline shows a student what each node of a lab's cluster believed, and when: its Raft role, term and index, and
// whom its gossip suspects.
//
// Record runs in the background for the life of a lab. It asks every daemon for its own view (poll.go), compares that with the
// view before (change.go), and keeps the latest changes in a file (history.go). Command prints the file and the present views
// (print.go), and answers the questions of lesson scripts (fact.go).
//
// Elections and suspicions have the daemons' own timestamps, which can be compared because all daemons of a lab share one clock.
// Other changes have the time of a poll.
//
// Each poll has one goroutine for each daemon, and waits for them. Record is the only writer of the file, and replaces it whole.
package timeline

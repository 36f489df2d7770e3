// Package manager runs this node's Raft server and the duties of the leader.
//
// A Manager lives as long as a membership. It owns the Server, which exists only while the node is a manager, routes
// commands to the leader, and serves workers and joining hosts (service.go). A Server owns Raft and the store with the
// secrets. Its goroutine lead does the duties (leader.go, secrets.go), and another one logs a failure of Raft. Both end
// with Manager.Stop. Any goroutine may use both types. The package must not import its parent.
package manager

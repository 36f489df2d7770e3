// Package daemon is the command `daemon` of a lesson's shell. It kills and starts the overlayd of a lab's host, and prints its log.
//
// The command is a short process. A daemon that it starts has a session of its own, outlives it, and ends with the lab. The
// package starts no goroutines.
package daemon

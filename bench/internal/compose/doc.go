// Package compose tests that a Compose project behaves on several hosts as it does on Docker's bridge. It has only tests, starts no
// goroutines outside them, and nothing imports it.
//
//	bed_test.go  hosts with Docker and overlayd, and the projects on them
package compose

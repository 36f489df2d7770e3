// Package swarm tests that overlayd follows a real Docker Swarm whose hosts come and go. It has only tests, starts no goroutines
// outside them, and nothing imports it.
package swarm

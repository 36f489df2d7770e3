// Package swarm makes the cluster's nodes follow those of a Docker Swarm. It is a source for package membership.
//
//	rematch.go   pure: which member runs on which Swarm node
//	match.go     pure: the list that follows from that
//	record.go    the Swarm config that stores the setting and the matches, and its copy on disk
//	source.go    reads the Swarm and asks the members
//	follower.go  the loop, and which manager acts
//	service.go   answers overlayctl
//	peer.go      answers the managers
//
// Goroutines: Follower.Run starts one that watches the cluster, and a few while it asks members. The package must not import the
// Docker reconciler.
package swarm

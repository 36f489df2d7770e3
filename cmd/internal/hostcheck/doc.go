// Package hostcheck examines the network of this host without the daemon's help. It changes nothing.
//
// Run is `overlayctl doctor` on a host with Docker, Swarm, Flannel or Calico (run.go, sites.go, mtu.go, swarm.go, conntrack.go, snat.go).
// The daemon uses Reach and Local to find out why a peer is silent (contact.go, local.go). probe.go measures paths for both.
//
// Functions act in the network namespace of the process. No goroutine outlives a call by more than a second. Linux only.
package hostcheck

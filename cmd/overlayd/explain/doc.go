// Package explain follows a connection from one container to another and back, for `overlayctl explain`, and says in steps what becomes of it and why.
//
// It decides nothing by itself. What a container does comes from its kernel, what overlayd does from package dataplane/forward by way of the
// VTEP, and what the path carries from its probes. Each host tells of itself: the one that the packet starts from leads, and hands what it would
// send to the host that it would go to.
//
// Inspect runs the steps inside containers for `overlayctl doctor`.
//
// An Explainer may be used by many goroutines, and starts none that outlives a call. It must not import package cluster.
package explain

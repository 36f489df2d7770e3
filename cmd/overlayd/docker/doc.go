// Package docker has the released names of overlayd's Docker driver. Plugin.Serve runs a goroutine for each connection, and
// Namer.Run starts two.
//
// Deprecated: the daemon uses cmd/internal/docker/plugin and cmd/internal/docker/reconcile.
package docker

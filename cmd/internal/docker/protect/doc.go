// Package protect keeps Docker's own overlay, ingress and gateway networks within the path MTU (ADR 0052).
//
//	plan.go       the changes for a snapshot and a size: a pure function
//	kernel.go     reads the snapshot with doctor's collector, and applies changes
//	bridges.go    asks Docker for the host's bridges
//	path.go       measures the paths to the other nodes, and chooses the size
//	verify.go     sends full-size packets through the networks
//	protector.go  runs the passes
//	request.go    answers `overlayctl docker protect`
//	setting.go    the file that keeps the setting over a restart
//
// It needs no cluster, and asks Docker only for names. While it is on, Run has one goroutine for the passes, one that measures, two
// that follow Docker's bridges, and that of link.WatchLinked.
package protect

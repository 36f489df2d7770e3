// Package cri asks the containerd that runs this container for its CNI folders. The pod needs hostPID and privileges.
// The package has no state and starts no goroutine.
package cri

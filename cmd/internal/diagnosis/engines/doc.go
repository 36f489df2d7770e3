// Package engines reads what Docker and Podman know of a host's containers.
//
//   - engines.go: which engines a host has, and the time that they get
//   - docker.go, podman.go: the requests to each
//   - inspect.go: the description of a container, which both engines give in one format
//
// The package changes nothing, and starts no engine that is stopped. No goroutine outlives a call. Linux only.
package engines

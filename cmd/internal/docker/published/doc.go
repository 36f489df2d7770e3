// Package published gives a Docker engine a network for each network of `overlayctl network create`.
//
// It is a part of package reconcile that the deprecated docker.Publisher needs too, so it must import neither. It has no state and
// starts no goroutine.
package published

// Package version owns the version number of overlayd, and says which build a program is.
//
// The number is a constant, so that every way to build gives the same one: make, go install, and a source archive without git.
// The Makefile reads it for the packages and the image. A test compares the copies in the manifests and the manual with it.
// See docs/adr/0056-the-version-is-in-the-source.md.
//
// Concurrency: there is no state and there are no goroutines. The package must not import other packages of this module.
package version

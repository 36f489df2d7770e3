// Package engine runs Docker engines on lab hosts. Each has its own files, containers and driver name, so several can
// run on one machine next to its regular engine.
//
// Goroutines: waiter reaps dockerd, and ends with it. Linux only, and root. The package may import package testbed and nothing
// else of this module.
package engine

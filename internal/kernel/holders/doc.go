// Package holders names the processes that hold a port or a file, for error messages.
//
// It reads all of /proc, and has no state and no goroutines.
package holders

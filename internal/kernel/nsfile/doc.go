// Package nsfile finds the files by which the network namespaces of this machine can be opened: mounts, and entries of /proc.
//
// Namespaces and processes may end at any time, so the listings skip what they cannot read.
//
// The only state is the cached process ID of dockerd (engine.go), and there are no goroutines.
// The package imports only procfile and rtnl of this module. Linux only.
package nsfile

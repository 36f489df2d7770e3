// Package slowpath names the reasons why the daemon forwards traffic instead of the BPF programs.
//
// A Reason says why a peer or a network takes the slow path now. Counts say why frames have taken it. Code decides by the ID, and
// text.go renders the text last.
//
// The package has no state and starts no goroutines. It must import only the standard library.
package slowpath

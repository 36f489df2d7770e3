// Package decode summarizes the headers of dropped and captured frames as text. It uses gopacket, which is too slow for
// the data path, so forwarding code must not import this package.
//
// Frames are untrusted. The output contains only numbers and fixed names, never raw frame bytes, so a frame cannot send
// control characters to a terminal.
//
// Concurrency: pure functions, no goroutines.
package decode

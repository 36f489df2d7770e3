// Package wire shows students what their datagrams look like.
//
// Dissect and DissectVXLAN turn bytes into headers and fields. Compare puts two VXLAN payloads side by side.
//
// Bytes of a packet reach a terminal only as numbers, never as text.
//
// Concurrency: pure functions, no goroutines.
package wire

// Package frame parses an Ethernet frame in one pass and records the offsets of its headers.
//
// Parse is the only place in the packet path that bounds-checks inner headers and rejects malformed frames. Later
// stages rely on it and index freely.
//
// A Parsed holds no reference to the frame and is meant to be reused. Each goroutine needs its own. The package starts
// no goroutines and imports only dataplane/header.
package frame

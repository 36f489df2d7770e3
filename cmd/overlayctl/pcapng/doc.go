// Package pcapng writes capture files for Wireshark and tcpdump (draft-ietf-opsawg-pcapng). It supports Ethernet
// frames, nanosecond timestamps, named interfaces, packet direction, drop counts and comments.
//
// Concurrency: a Writer is not safe for concurrent use. The package starts no goroutines and imports nothing from this
// module.
package pcapng

// Package tap opens TAP interfaces and moves batches of frames in and out of their queues.
//
// Queue has two implementations. vnet uses the virtio-net header, and supports checksum offload, multiple queues, and
// superframes (GSO packets) of up to 64 KB per system call. water, based on github.com/songgao/water, moves one plain
// frame per call and works with any TUN/TAP driver. It is the fallback and the benchmark baseline.
//
// The package starts no goroutines, and leaves waiting to package poll. A Queue has one reader, and writes must be
// serialised. The package imports dataplane and internal/supervise/fdstore. Linux only.
package tap

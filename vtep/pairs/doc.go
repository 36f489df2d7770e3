// Package pairs drives the frozen package fastpath, which overlayd does not use.
//
// Deprecated: use vtep.VTEP, whose fast path is in vtep/internal/datapath. This package keeps its released behaviour and gets
// no new features (ADR 0048).
//
// A pair of stations is offloaded in three steps:
//
//  1. A worker handles one of its packets and nominates it (nominate.go).
//  2. The goroutine of Forwarder.Run (forwarder.go) looks it up in the tables that the workers use, and writes an entry
//     for the kernel (decide.go). It decides again whenever the tables change.
//  3. The kernel counts the packets of the entry, and count.go adds them to the counters of the network.
//
// network.go, ports.go and underlay.go attach the programs to TAPs, to the ports of containers and to underlay devices.
//
// # Concurrency
//
// Only one goroutine at a time may call SetRoutes, Ahead and Close, or Attach, Detach and Network.RelayBroken for the same
// network. Any goroutine may call the other methods. Left and Arrived take no lock.
// The package starts no goroutine.
//
// A nil Forwarder stands for a fast path that is off. Left, Arrived, Moved, Reconnected, CatchUp, Count, WatchTables,
// WatchPorts, Detach and Close then do nothing.
//
// The package must not import vtep itself.
package pairs

// Package evidence collects what the kernel has dropped in the namespaces of a host. Package rules judges it.
//
//	readings of counters, and traced drops -> record -> facts.Evidence
//
//	counters.go  one reading of a namespace, and which counters count losses
//	netlink.go   the counters of devices and qdiscs
//	sockets.go   sock_diag
//	tcp.go       stalled connections and used ports, from a list of sockets
//	record.go    the differences between readings, and the drops, within bounds
//	state.go     what the rules need to know about a place that has losses
//	monitor.go   the clock: a Window for one run of doctor, and the daemon's loop
//	lister.go    when the daemon scans for namespaces
//	burst.go     the losses that go into the history
//
// A Monitor is safe for concurrent use. Each reading runs on a thread of its own, which ends with it. The package changes nothing,
// and must not import vtep or the control plane. Linux only.
package evidence

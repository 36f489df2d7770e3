package trace

import (
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/attachment"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/routed"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
)

// Host is a read-only view of a VTEP. Its owner sets the fields once.
type Host struct {
	Tables  *forward.Tables
	Samples *forward.Samples
	Start   time.Time      // zero of the packet path's clock
	Port    uint16         // of VXLAN
	Fast    *tables.Tables // nil = there is no fast path
	Log     *slog.Logger

	Network     func(name string) (Network, error)
	Networks    func() []Network
	Attachments func(network string) []attachment.Attached
	Source      func(fdb.VTEPID) netip.Addr // returns the outer source address of datagrams to a peer

	captures atomic.Int32 // running captures
}

// Network is a read-only view of a network.
type Network struct {
	Tables   *forward.Network
	Device   string           // name of the TAP
	Sandbox  *sandbox.Sandbox // nil = the TAP is an interface of the host
	Gateways []netip.Addr
	Routed   *routed.Host // nil = this host has no block
}

// lastDrop returns the sequence number of the latest drop sample.
func (h *Host) lastDrop() (seq uint64) {
	for _, s := range h.Samples.After(0) {
		seq = s.Seq
	}
	return seq
}

// frameOf returns the kept bytes of a dropped frame from Ethernet on, and its whole length.
func frameOf(s *forward.Sample) (frame []byte, length int) {
	if s.Outer {
		return s.Data[min(header.VXLANLen, s.Kept):s.Kept], max(s.Length-header.VXLANLen, 0)
	}
	return s.Data[:s.Kept], s.Length
}

package inject

import (
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Superframes of different flows leave by different transmit queues of the underlay device.
func TestFlowsUseAllQueues(t *testing.T) {
	const queues = 4
	h := newHosts(t)
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "card", NumTxQueues: queues}, PeerName: "far"}))
	card := device(t, "card")
	index := card.Attrs().Index
	must(t,
		netlink.QdiscReplace(&netlink.GenericQdisc{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: index, Parent: netlink.HANDLE_ROOT}, QdiscType: "mq"}),
		netlink.LinkSetUp(card), netlink.LinkSetUp(device(t, "far")),
		netlink.RouteAdd(&netlink.Route{LinkIndex: index, Dst: netlink.NewIPNet(documentation4.AsSlice()), Scope: netlink.SCOPE_LINK}),
		netlink.NeighSet(&netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: documentation4.AsSlice(), HardwareAddr: []byte{2, 0, 0, 0, 0, 9}}))
	p, err := h.dev.NewPath(PathConfig{Local: here4, Peer: documentation4, Port: port, TTL: 64, Checksum: true, Device: index})
	must(t, err)
	var w Writer
	offload, d := superframe(false, 10*segment, frametest.Opts{})
	flow := uint16(0)
	linktest.Await(t, "superframes in every queue", func() bool {
		flow++
		if errno := w.Write(p, source+flow%1000, 1, &offload, d); errno != 0 {
			t.Fatal(errno)
		}
		all, err := netlink.QdiscList(card)
		must(t, err)
		used := 0
		for _, q := range all {
			if a := q.Attrs(); a.Parent != netlink.HANDLE_ROOT && a.Statistics != nil && a.Statistics.Basic.Bytes >= 10*segment {
				used++
			}
		}
		return used == queues
	})
}

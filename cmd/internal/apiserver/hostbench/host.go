package hostbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/vtep"
)

// The contenders.
const (
	underlay  = "underlay"
	kernel    = "kernel"
	userspace = "userspace"
	encrypted = "encrypted"
)

// contenders lists them all. The index of each is the offset of its VNI.
var contenders = []string{underlay, kernel, "overlayd", userspace, encrypted}

// side numbers the two hosts.
type side byte

const senderSide, receiverSide side = 1, 2

// address is that of the side's containers, from the range for benchmarks (RFC 2544). No host has a route to them.
func (s side) address() netip.Addr  { return netip.AddrFrom4([4]byte{198, 18, 0, byte(s)}) }
func (s side) prefix() netip.Prefix { return netip.PrefixFrom(s.address(), 24) }
func (s side) mac() addr.MAC        { return addr.MAC{2, 0, 198, 18, 0, byte(s)} }
func (s side) other() side          { return senderSide + receiverSide - s }

// host is what a session has set up on this host.
type host struct {
	vtep VTEP
	req  *peerv1.BenchRequest
	peer netip.Addr // the identifying address of the other host

	path       vtep.PathStatus
	info       *overlaydv1.BenchHost
	containers map[string]*benchhost.Namespace // by contender; the underlay has none
	undo       []func() error
}

// setUp creates the contenders. One that fails is recorded in h.info and does not stop the others.
func (h *host) setUp(ctx context.Context, s side) (err error) {
	h.path, err = awaitPath(ctx, h.vtep, h.peer)
	if err != nil {
		return err
	}
	h.info, h.containers = describe(&h.path), map[string]*benchhost.Namespace{}
	for i, name := range contenders {
		if !slices.Contains(h.req.Open.Contenders, name) {
			continue
		}
		mtu, err := h.add(name, addr.VNI(h.req.Vni)+addr.VNI(i), s)
		if err == nil && s == receiverSide {
			err = h.listen(ctx, name)
		}
		if err != nil {
			h.info.Failures[name] = err.Error()
		} else {
			h.info.Mtus[name] = uint32(mtu)
		}
	}
	h.info.NoFastPath = feature(h.vtep, vtep.FeatureFastPath).Reason // the programs are attached with the first network
	return context.Cause(ctx)
}

// add creates a contender and returns its MTU.
func (h *host) add(name string, vni addr.VNI, s side) (int, error) {
	switch name {
	case underlay:
		return int(h.path.PathMTU), nil
	case kernel:
		t := benchhost.Tunnel{
			Local:    h.path.Local,
			Remote:   h.path.Remote,
			VNI:      int(vni),
			MTU:      int(h.path.OverlayMTU),
			Port:     int(h.req.Open.KernelPort),
			FewPorts: true,
		}
		c, err := benchhost.NewContainer(t, s.prefix())
		if err != nil {
			return 0, err
		}
		h.containers[name], h.undo = c.Namespace, append(h.undo, c.Close)
		return t.MTU, nil
	}
	ns, err := benchhost.NewNamespace()
	if err != nil {
		return 0, err
	}
	h.containers[name], h.undo = ns, append(h.undo, ns.Close)
	network := "_bench-" + name // users cannot choose such a name
	h.undo = append(h.undo, func() error {
		if err := h.vtep.RemoveNetwork(network); !errors.Is(err, vtep.ErrNoNetwork) {
			return err
		}
		return nil
	})
	res := h.vtep.Apply(vtep.NetworkSpec{
		Network: vtep.Network{
			Name:        network,
			VNI:         vni,
			Sandbox:     true,
			Isolate:     true,
			AllowNested: true,
			Sealed:      name == encrypted,
			Userspace:   name == userspace,
			Subnets:     []netip.Prefix{s.prefix().Masked()},
			Peers:       []netip.Addr{h.peer},
			Mappings:    []addr.Mapping{{VNI: vni, MAC: s.other().mac(), VTEP: h.peer, IPs: []netip.Addr{s.other().address()}}},
		},
		Attachments: []vtep.Attachment{{
			ID:        fmt.Sprintf("%dbench", vni),
			Name:      "bench",
			NetNS:     fmt.Sprintf("/proc/self/fd/%d", ns.FD()),
			MAC:       s.mac(),
			Addresses: []netip.Prefix{s.prefix()},
		}},
	})[0]
	if res.Attachments == nil {
		return 0, res.Err
	}
	return int(res.Attachments[0].MTU), cmp.Or(res.Err, res.Attachments[0].Err)
}

// listen starts the receiving generator of a contender.
func (h *host) listen(ctx context.Context, name string) error {
	at := receiverSide.address()
	if name == underlay {
		// The sender chooses the address, and NAT may translate it.
		at = netip.IPv4Unspecified()
		if slices.ContainsFunc(h.vtep.Status().Addresses, netip.Addr.Is6) {
			at = netip.IPv6Unspecified()
		}
	}
	_, stop, err := generate(ctx, h.containers[name], h.task(at, nil))
	h.undo = append(h.undo, func() error { stop(); return nil })
	return err
}

func (h *host) task(a netip.Addr, l *overlaydv1.BenchLoad) task {
	return task{netip.AddrPortFrom(a, uint16(h.req.Open.Port)), h.req.Token, l}
}

func (h *host) close() (err error) {
	for _, undo := range slices.Backward(h.undo) {
		err = errors.Join(err, undo())
	}
	return err
}

package hostnet

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/hostrules"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// VXLAN should bypass conntrack: each flow would take an entry that never sees a reply, and a full table would drop
// new flows. But a firewall that opens the port with "ct state new" drops untracked datagrams, and one that opens it
// with "ct state untracked" drops tracked ones. Reading the firewall would take an interpreter for nftables and
// iptables, so the rules here try it out instead, in the kernel, for each peer and direction:
//
//   - Before conntrack, a datagram starts a check unless the peer has had one within checkEvery. The peer is then pending.
//   - After the firewall, any datagram of the peer ends the check.
//   - A peer that is still pending at its next check has lost all datagrams since. It changes its mode, and counts as
//     blocked until a datagram passes.
//
// On a bridge, br_netfilter runs the prerouting chains before the fast path takes its datagrams, which never reach the end of
// the firewall. So a check of a bridged datagram starts only at the beginning of the input hook.
//
// The state is per peer, so datagrams that the firewall drops from an unknown host do not change the mode of the
// others. If a set is full, further peers are untracked.

const (
	checkEvery = 250 * time.Millisecond
	// pendingTime is how long a check waits for the peer's next datagram.
	pendingTime = time.Minute
	// trackedTime is how long an idle peer stays tracked. Each set has one timeout: nft cannot load a saved element
	// that expires later than its first timeout.
	trackedTime = time.Hour
	// blockedTime is how long a silent peer counts as blocked. Path probes come more often.
	blockedTime = 2 * time.Minute

	// beforeFirewall is the first priority after reassembly (NF_IP_PRI_CONNTRACK_DEFRAG), so a drop in the raw table counts too.
	beforeFirewall = -399
	// afterFirewall is the last priority before conntrack confirms a connection (NF_IP_PRI_CONNTRACK_CONFIRM).
	afterFirewall = math.MaxInt32 - 1
	// metaInputKind is NFT_META_IIFKIND of include/uapi/linux/netfilter/nf_tables.h.
	metaInputKind = 26
	// dynsetDelete is NFT_DYNSET_OP_DELETE of include/uapi/linux/netfilter/nf_tables.h.
	dynsetDelete = 2
)

// flows are the VXLAN datagrams of one direction and one address of this host.
type flows struct {
	own      netip.Addr
	incoming bool
}

// direction returns the name prefix of the base chains.
func direction(incoming bool) string {
	if incoming {
		return "in"
	}
	return "out"
}

// chain returns the name of the chain that chooses the mode. It is also the name prefix of the sets.
func (f flows) chain() string {
	if f.own.Is4() {
		return direction(f.incoming) + "4"
	}
	return direction(f.incoming) + "6"
}

// address returns the header field that holds the peer's address, or this host's if peer is false.
func (f flows) address(peer bool) nft.Field {
	if peer == f.incoming {
		return nft.Source(f.own)
	}
	return nft.Destination(f.own)
}

// isVXLAN matches the datagrams of the VTEP among the packets for its port. It names the address, because the host may forward
// other datagrams to a machine behind it.
func (f flows) isVXLAN() []expr.Any {
	return slices.Concat(nft.OfFamily(f.own), f.address(false).Is(f.own.AsSlice()...), nft.Protocol(unix.IPPROTO_UDP))
}

// The sets of peers.
const (
	checked = "_checked"
	pending = "_pending"
	tracked = "_tracked"
	blocked = "_blocked"
)

func (f flows) setName(set string) string { return vxlanPart + "_" + f.chain() + set }

// in matches if the peer is in a set. If wanted is false, the match is inverted.
func (f flows) in(set string, wanted bool) []expr.Any {
	return []expr.Any{f.address(true).Load(), &expr.Lookup{SourceRegister: 1, SetName: f.setName(set), Invert: !wanted}}
}

// put adds the peer to a set, or renews its timeout.
func (f flows) put(set string, timeout time.Duration) []expr.Any {
	return []expr.Any{
		f.address(true).Load(),
		&expr.Dynset{SrcRegKey: 1, SetName: f.setName(set), Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout},
	}
}

func (f flows) remove(set string) []expr.Any {
	return []expr.Any{f.address(true).Load(), &expr.Dynset{SrcRegKey: 1, SetName: f.setName(set), Operation: dynsetDelete}}
}

// fromBridge matches if the input device is a bridge.
func fromBridge() []expr.Any { return nft.Meta(metaInputKind, nft.DeviceName("bridge")...) }

// choose writes the rules before conntrack. A check adds the peer to checked first and to pending second, and the rules
// read the sets in the opposite order. So no CPU mistakes a check that another has just started for a failed one.
func (f flows) choose(w *hostrules.Writer) {
	failed, begin := slices.Concat(nft.OfFamily(f.own), f.in(pending, true), f.in(checked, false)), f.put(checked, checkEvery)
	note := f.put(blocked, blockedTime)
	w.Rule("VXLAN is not tracked, and no check is due", nft.OfFamily(f.own), f.in(checked, true), f.in(tracked, false),
		[]expr.Any{&expr.Notrack{}, &expr.Verdict{Kind: expr.VerdictAccept}})
	if f.incoming {
		untrack := slices.Concat(f.in(tracked, false), []expr.Any{&expr.Notrack{}})
		w.Rule("tracked VXLAN of this peer was dropped behind a bridge: try untracked",
			fromBridge(), failed, f.in(tracked, true), begin, note, f.remove(pending), f.remove(tracked))
		w.Rule("untracked VXLAN of this peer was dropped behind a bridge: try tracked",
			fromBridge(), failed, begin, note, f.remove(pending), f.put(tracked, trackedTime))
		w.Rule("VXLAN from a bridge is not tracked", fromBridge(), nft.OfFamily(f.own), untrack)
		w.Rule("VXLAN from a bridge is checked in the input hook", fromBridge(), nft.Verdict(expr.VerdictAccept))
	}
	w.Rule("tracked VXLAN of this peer was dropped: try untracked", failed, f.in(tracked, true), begin, note, f.remove(tracked))
	w.Rule("untracked VXLAN of this peer was dropped: try tracked", failed, begin, note, f.put(tracked, trackedTime))
	w.Rule("check whether VXLAN of this peer passes the firewall",
		nft.OfFamily(f.own), f.in(checked, false), begin, f.put(pending, pendingTime))
	w.Rule("VXLAN is not tracked", nft.OfFamily(f.own), f.in(tracked, false), []expr.Any{&expr.Notrack{}})
}

// othersChain ends a base chain for the datagrams of other programs' devices on the port. Those may need conntrack, as for NAT.
const othersChain = "vnis"

// others returns that chain. It is a part of its own, because a change of the other part forgets the mode of each peer.
func others(vnis []uint32) hostrules.Part {
	return hostrules.Part{Shared: true, Chains: []hostrules.Chain{{Name: othersChain, Rules: func(w *hostrules.Writer) {
		if len(vnis) == 0 {
			return
		}
		// The kernel's NAT hook takes from a tracked datagram the socket that the tc program has assigned. The source port then
		// decides, and would give these to overlayd. The rule also covers overlayd's own frames if both use one VNI.
		fromOwnPorts := []expr.Any{nft.Transport(0, 2).Load(), &expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: nft.U16(underlay.FirstPort)}}
		w.Rule("overlayd sends from these ports", fromOwnPorts, nft.Verdict(expr.VerdictReturn))
		// overlayd's probes and encrypted datagrams lack the flag, and have other data in place of a VNI.
		const validVNI = 0x08
		flags, vni := nft.Transport(header.UDPLen, 1), nft.Transport(header.UDPLen+4, 3)
		w.Rule("only VXLAN has a VNI", nft.Masked(flags.Load(), []byte{validVNI}, []byte{0}), nft.Verdict(expr.VerdictReturn))
		for _, n := range vnis {
			w.Rule("VXLAN of another program is left alone", vni.Is(byte(n>>16), byte(n>>8), byte(n)), nft.Verdict(expr.VerdictAccept))
		}
	}}}}
}

// forPort returns a base chain and the chain with its rules. Every packet of the host passes the base chain, so each of its rules
// begins with the port. A packet jumps to the second chain only if it also matches one of the cases.
func forPort(
	name string,
	hook *nftables.ChainHook,
	priority nftables.ChainPriority,
	port uint16,
	cases [][]expr.Any,
	rules func(*hostrules.Writer),
) []hostrules.Chain {
	inner := hostrules.Chain{Name: name + "_port", Rules: func(w *hostrules.Writer) {
		w.Rule("the port may be shared", nft.Protocol(unix.IPPROTO_UDP), nft.Jump(othersPart+"_"+othersChain))
		rules(w)
	}}
	base := hostrules.Chain{Name: name, Type: nftables.ChainTypeFilter, Hook: hook, Priority: &priority, Rules: func(w *hostrules.Writer) {
		for _, match := range cases {
			w.Rule("for the VXLAN port", nft.ToPort(port), match, w.Jump(inner.Name))
		}
	}}
	return []hostrules.Chain{base, inner}
}

// pendingPeers returns a match for each family of the addresses. It holds while a check of the packet's peer is under way.
func pendingPeers(addresses []netip.Addr, incoming bool) (cases [][]expr.Any) {
	seen := map[string]bool{}
	for _, a := range addresses {
		f := flows{a, incoming}
		if seen[f.chain()] {
			continue
		}
		seen[f.chain()] = true
		cases = append(cases, slices.Concat(nft.OfFamily(a), f.in(pending, true)))
	}
	return cases
}

// untracked returns the rules that exempt the VTEP's datagrams from conntrack where the firewall allows it.
func untracked(addresses []netip.Addr, port uint16) hostrules.Part {
	part := hostrules.Part{Sets: map[string]nftables.SetDatatype{}}
	always, bridged := [][]expr.Any{nil}, [][]expr.Any{fromBridge()}
	part.Chains = forPort("in_bridged", nftables.ChainHookInput, beforeFirewall, port, bridged, func(w *hostrules.Writer) {
		for _, a := range addresses {
			f := flows{a, true}
			w.Rule("check whether VXLAN of this peer passes the firewall behind a bridge",
				f.isVXLAN(), f.in(checked, false), f.put(checked, checkEvery), f.put(pending, pendingTime))
		}
	})
	for _, d := range []struct {
		incoming      bool
		before, after *nftables.ChainHook
	}{{true, nftables.ChainHookPrerouting, nftables.ChainHookInput}, {false, nftables.ChainHookOutput, nftables.ChainHookPostrouting}} {
		before := forPort(direction(d.incoming), d.before, beforeFirewall, port, always, func(w *hostrules.Writer) {
			for _, a := range addresses {
				f := flows{a, d.incoming}
				w.Rule("VXLAN bypasses conntrack if the firewall allows it", f.isVXLAN(), w.Jump(f.chain()))
			}
		})
		inCheck := pendingPeers(addresses, d.incoming)
		after := forPort(direction(d.incoming)+"_passed", d.after, afterFirewall, port, inCheck, func(w *hostrules.Writer) {
			for _, a := range addresses {
				f := flows{a, d.incoming}
				w.Rule("VXLAN of this peer passes the firewall: keep its mode",
					f.isVXLAN(), f.in(pending, true), f.remove(pending), f.remove(blocked),
					f.in(tracked, true), f.put(tracked, trackedTime))
			}
		})
		part.Chains = slices.Concat(part.Chains, before, after)
		for _, a := range addresses {
			f := flows{a, d.incoming}
			if slices.ContainsFunc(part.Chains, func(c hostrules.Chain) bool { return c.Name == f.chain() }) {
				continue
			}
			part.Chains = append(part.Chains, hostrules.Chain{Name: f.chain(), Rules: f.choose})
			for _, set := range []string{checked, pending, tracked, blocked} {
				_, part.Sets[f.chain()+set] = nft.Family(a)
			}
		}
	}
	return part
}

// BlockedPeers returns the peers whose VXLAN datagrams this host's firewall drops in either direction. The result is
// empty unless a Host runs in the network namespace.
func BlockedPeers() (map[netip.Addr]bool, error) {
	var r BlockedReader
	defer r.Close()
	return r.Read()
}

// BlockedReader is BlockedPeers for a caller that polls. It keeps its socket open. The zero value is ready for use by one goroutine.
type BlockedReader struct {
	table *nft.Table
}

// Read returns the peers that are blocked now.
func (r *BlockedReader) Read() (map[netip.Addr]bool, error) {
	if r.table == nil {
		table, err := nft.Open(nftables.TableFamilyINet, hostrules.TableName)
		if err != nil {
			return nil, err
		}
		r.table = table
	}
	peers := map[netip.Addr]bool{}
	for _, own := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		for _, incoming := range []bool{true, false} {
			elements, err := r.table.ElementCounters(flows{own, incoming}.setName(blocked))
			if err != nil {
				r.Close()
				return nil, err
			}
			for key := range elements {
				a, _ := netip.AddrFromSlice([]byte(key))
				peers[a] = true
			}
		}
	}
	return peers, nil
}

// Close closes the socket. A later Read opens another.
func (r *BlockedReader) Close() {
	if r.table != nil {
		r.table.Close()
		r.table = nil
	}
}

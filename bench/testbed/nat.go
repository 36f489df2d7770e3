package testbed

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Tables of the router beside filterTable.
const (
	natTable = "lab-nat"
	cutTable = "lab-cut"
)

// makeNAT sets up 1:1 NAT for floating addresses, preserving ports: DNAT to the host, and SNAT to the sender's floating
// address. Hosts on the same subnet can hairpin through the router.
func (l *Lab) makeNAT() error {
	if !l.scenario.hasFloating() {
		return nil
	}
	if err := l.router.disableBridgeNetfilter(); err != nil {
		return err
	}
	return l.changeRules("write the NAT rules of the router", l.addNAT)
}

func (l *Lab) addNAT(conn *nftables.Conn) {
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: natTable})
	chain := func(name string, hook *nftables.ChainHook, at *nftables.ChainPriority) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{Name: name, Table: table, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: at})
	}
	in := chain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest)
	out := chain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	for _, h := range l.scenario.Hosts {
		if !h.Floating.IsValid() {
			continue
		}
		local := h.Address(IPv4)
		conn.AddRule(&nftables.Rule{Table: table, Chain: in, Exprs: append(matchAddress(16, h.Floating.Addr), // the destination, RFC 791
			&expr.Immediate{Register: 1, Data: local.AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1})})
		// Bridged hosts also talk directly, without SNAT. The subnet of a routed host is private.
		which := matchDNAT()
		if l.scenario.Topology == Routed {
			which = nil
			conn.AddRule(&nftables.Rule{
				Table: table,
				Chain: in,
				Exprs: append(matchAddress(16, local), &expr.Verdict{Kind: expr.VerdictDrop}),
			})
		}
		conn.AddRule(&nftables.Rule{Table: table, Chain: out, Exprs: append(append(which, matchAddress(12, local)...),
			&expr.Immediate{Register: 1, Data: h.Floating.AsSlice()},
			&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1})})
	}
}

// completesChecksums reports whether a host must send complete checksums, as a wire carries them.
//
// A veth passes the packets of a kernel VXLAN device with a partial inner checksum. NAT takes their outer checksum for the partial
// one, and makes it wrong. The receiver notices if a later device completes the inner one, as a bridge does on Linux 6.18.
// overlayd's packets are not affected. The other offloads need checksum offload, so a host that asks for one keeps it.
func (sc *Scenario) completesChecksums(h *HostSpec) bool {
	asksForOffloads := h.Card || slices.Contains(slices.Collect(maps.Values(h.Offloads)), true)
	return sc.hasFloating() && !sc.runsOverlayd(h.Name) && !asksForOffloads
}

// disableBridgeNetfilter disables bridge netfilter. With it, DNATed packets would be bridged instead of routed, and Cut would
// block them too.
func (n *Namespace) disableBridgeNetfilter() error {
	const key = "bridge/bridge-nf-call-iptables"
	return n.Do(func() error {
		err := sysctl.Write("net/"+key, "0")
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("set %s in %s: %w", key, n.full, err)
		}
		return nil
	})
}

// matchAddress matches an IPv4 address at this offset of the header.
func matchAddress(offset uint32, a netip.Addr) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: a.AsSlice()},
	}
}

// matchDNAT matches DNATed connections.
func matchDNAT() []expr.Any {
	const dnat = 1 << 5 // IPS_DST_NAT
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATUS, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(dnat), Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

// Cut blocks direct traffic between two hosts on one subnet, in both directions. Traffic through floating addresses
// still passes.
func (l *Lab) Cut(a, b string) error {
	if l.scenario.Topology != Bridged {
		return errors.New("cut a subnet: only bridged hosts share one that the router could cut")
	}
	for _, name := range []string{a, b} {
		if _, err := l.Find(name); err != nil {
			return err
		}
	}
	return l.changeRules(fmt.Sprintf("cut %s off from %s", a, b), func(conn *nftables.Conn) {
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyBridge, Name: cutTable})
		chain := addFilterChain(conn, table, "forward", nftables.ChainHookForward)
		for _, way := range [][2]string{{a, b}, {b, a}} {
			conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: append(
				append(matchInterface(expr.MetaKeyIIFNAME, way[0]), matchInterface(expr.MetaKeyOIFNAME, way[1])...),
				&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop})})
		}
	})
}

// Restore undoes all calls of Cut.
func (l *Lab) Restore() error {
	if l.scenario.Topology != Bridged {
		return nil
	}
	return l.changeRules("restore what was cut", func(conn *nftables.Conn) {
		table := &nftables.Table{Family: nftables.TableFamilyBridge, Name: cutTable}
		conn.AddTable(table) // so that the deletion cannot fail
		conn.DelTable(table)
	})
}

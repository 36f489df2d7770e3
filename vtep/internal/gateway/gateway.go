package gateway

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
)

const tableName = "overlayd-gateway"

// Redirect says where the packets go that containers send by way of the gateway.
type Redirect struct {
	Gateway addr.MAC
	Own     []netip.Addr // of the bridge
	Device  string       // the end of the host's port in the sandbox; "" = the host has none
	Host    addr.MAC     // of the host's port
}

// chain is the name of the chain. It holds a digest, so that the rules need not be read.
func (r *Redirect) chain() string {
	sum := sha256.Sum256(fmt.Appendln(nil, r.Gateway, r.Own, r.Host))
	return fmt.Sprintf("%s_%x", r.Device, sum[:8])
}

// Apply writes the rules for r, and reports whether they were missing or different. Without r.Device it removes them
// once the device that they lead to is gone, so a restarted daemon leaves no gap.
func Apply(r Redirect) (written bool, err error) {
	conn, err := nftables.New()
	if err != nil {
		return false, fmt.Errorf("open nftables: %w", err)
	}
	chains, err := conn.ListChainsOfTableFamily(nftables.TableFamilyBridge)
	if err != nil {
		return false, fmt.Errorf("list the chains of nftables: %w", err)
	}
	have := ""
	if i := slices.IndexFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == tableName }); i >= 0 {
		have = chains[i].Name
	}
	if have == r.chain() || r.Device == "" && (have == "" || hasDevice(have)) {
		return false, nil
	}
	table := &nftables.Table{Family: nftables.TableFamilyBridge, Name: tableName}
	conn.AddTable(table) // a table that is not there cannot be deleted
	conn.DelTable(table)
	if r.Device != "" {
		conn.AddTable(table)
		chain := conn.AddChain(&nftables.Chain{
			Table: table, Name: r.chain(), Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityFilter,
		})
		const destination4, destination6 = 16, 24 // offsets in the IP header
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: r.rule(unix.ETH_P_IP, destination4, netip.Addr.Is4)})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: r.rule(unix.ETH_P_IPV6, destination6, netip.Addr.Is6)})
	}
	if err := conn.Flush(); err != nil {
		return false, fmt.Errorf("write the table bridge %s of nftables: %w", tableName, err)
	}
	return r.Device != "", nil
}

// hasDevice reports whether the device that a chain leads to may still exist.
func hasDevice(chain string) bool {
	device, _, _ := strings.Cut(chain, "_")
	_, err := netlink.LinkByName(device)
	_, gone := errors.AsType[netlink.LinkNotFoundError](err)
	return !gone
}

// rule is "ether daddr GATEWAY ip daddr != OWN ether daddr set HOST" for one address family.
func (r *Redirect) rule(etherType uint16, destination uint32, family func(netip.Addr) bool) []expr.Any {
	const etherDestination, etherTypeOffset = 0, 12
	compare := func(base expr.PayloadBase, offset uint32, op expr.CmpOp, value []byte) []expr.Any {
		return []expr.Any{
			&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: uint32(len(value))},
			&expr.Cmp{Op: op, Register: 1, Data: value},
		}
	}
	all := slices.Concat(compare(expr.PayloadBaseLLHeader, etherDestination, expr.CmpOpEq, r.Gateway[:]),
		compare(expr.PayloadBaseLLHeader, etherTypeOffset, expr.CmpOpEq, binary.BigEndian.AppendUint16(nil, etherType)))
	for _, a := range r.Own {
		if family(a) {
			all = append(all, compare(expr.PayloadBaseNetworkHeader, destination, expr.CmpOpNeq, a.AsSlice())...)
		}
	}
	return append(all, &expr.Immediate{Register: 1, Data: r.Host[:]}, &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: etherDestination, Len: uint32(len(r.Host)),
	})
}

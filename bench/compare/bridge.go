package compare

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

const (
	hostBridge    = "br0"
	gatewayNumber = 254 // the host number of the bridge's own address
)

// plainBridge is a Linux bridge whose host routes for the containers on it.
type plainBridge struct {
	host   *testbed.Host
	subnet netip.Prefix
	mtu    int // of the containers; 0 = the kernel's default
}

// addressIn returns the address with this host number in an IPv4 subnet.
func addressIn(subnet netip.Prefix, number int) netip.Prefix {
	octets := subnet.Addr().As4()
	octets[3] = byte(number)
	return netip.PrefixFrom(netip.AddrFrom4(octets), subnet.Bits())
}

// addressOf returns the address with this host number in the network's subnet.
func addressOf(number int) netip.Prefix { return addressIn(subnetOf(networkVNI), number) }

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// create creates the bridge and turns on forwarding.
func (b plainBridge) create() error {
	return b.host.Do(func() error {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: hostBridge}}
		if err := netlink.LinkAdd(bridge); err != nil {
			return err
		}
		return errors.Join(
			netlink.AddrAdd(bridge, &netlink.Addr{IPNet: ipNet(addressIn(b.subnet, gatewayNumber))}),
			netlink.LinkSetUp(bridge),
			sysctl.Write("net/ipv4/ip_forward", "1"),
		)
	})
}

// skipIPHooks keeps bridged frames out of the host's IP hooks. Otherwise the bridge would be slower on a machine that has loaded
// br_netfilter.
func (b plainBridge) skipIPHooks() error {
	err := b.host.Do(func() error { return sysctl.Write("net/bridge/bridge-nf-call-iptables", "0") })
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// masquerade adds the rule: oifname != "br0" masquerade
func (b plainBridge) masquerade() error {
	chain := &nftables.Chain{Name: "postrouting", Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource}
	return b.addNATRule(chain,
		&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: append([]byte(hostBridge), 0)},
		&expr.Masq{},
	)
}

// publish adds the rule: iifname "eth0" tcp dport PORT dnat to CONTAINER
func (b plainBridge) publish(port uint16, container netip.Addr) error {
	chain := &nftables.Chain{Name: "prerouting", Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityNATDest}
	return b.addNATRule(chain,
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: append([]byte(underlayDevice), 0)},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.BigEndian.PutUint16(port)},
		&expr.Immediate{Register: 1, Data: container.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
	)
}

func (b plainBridge) addNATRule(chain *nftables.Chain, rule ...expr.Any) error {
	return b.host.Do(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		chain.Table = conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "bench"})
		chain.Type = nftables.ChainTypeNAT
		conn.AddRule(&nftables.Rule{Table: chain.Table, Chain: conn.AddChain(chain), Exprs: rule})
		return conn.Flush()
	})
}

// attach creates the namespace of c, and puts it on the bridge. The caller closes c, even after an error.
func (b plainBridge) attach(c *benchhost.Container, number int) (err error) {
	c.Namespace, err = benchhost.NewNamespace()
	if err != nil {
		return err
	}
	err = b.host.Do(func() error {
		bridge, err := netlink.LinkByName(hostBridge)
		if err != nil {
			return err
		}
		veth := &netlink.Veth{
			LinkAttrs:     netlink.LinkAttrs{Name: fmt.Sprintf("veth%d", number), MasterIndex: bridge.Attrs().Index, MTU: b.mtu},
			PeerName:      benchhost.Device,
			PeerNamespace: netlink.NsFd(c.FD()),
		}
		return errors.Join(netlink.LinkAdd(veth), netlink.LinkSetUp(veth))
	})
	if err != nil {
		return err
	}
	gateway := addressIn(b.subnet, gatewayNumber).Addr()
	return c.Do(func() error {
		return errors.Join(c.Configure(addressIn(b.subnet, number)), netlink.RouteAdd(&netlink.Route{Gw: gateway.AsSlice()}))
	})
}

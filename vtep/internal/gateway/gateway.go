package gateway

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Redirect describes the redirection from the anycast gateway to the gateway interface.
type Redirect struct {
	Gateway addr.MAC
	Own     []netip.Addr // of the bridge
	Device  string       // the sandbox's end of the gateway interface; "" = the host has none
	Host    addr.MAC     // of the gateway interface
}

// Apply writes the rules for r, and reports whether they were missing or different. Without r.Device it removes them
// only when their target device is gone, so a restarted daemon leaves no gap.
func Apply(r Redirect) (written bool, err error) {
	return nft.With(nftables.TableFamilyBridge, "overlayd-gateway", func(t *nft.Table) (bool, error) {
		want := new(nft.Ruleset)
		if r.Device != "" {
			c := nft.BaseChain(r.Device+"_redirect", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityFilter)
			want.Chains = []nft.Chain{{Chain: c, Inputs: r, Rules: r.rules}}
		} else {
			want.Keep = hasDevice
		}
		change, err := t.Apply(want)
		return change == nft.Written, err
	})
}

// hasDevice reports whether the target device of a chain may still exist.
func hasDevice(chain string) bool {
	device, _, _ := strings.Cut(chain, "_")
	_, err := netlink.LinkByName(device)
	_, gone := errors.AsType[netlink.LinkNotFoundError](err)
	return !gone
}

// rules adds "ether daddr GATEWAY ip daddr != OWN ether daddr set HOST" for each address family.
func (r Redirect) rules(rules *nft.Rules) {
	destination := nft.Field{Base: expr.PayloadBaseLLHeader, Size: 6}
	etherType := nft.Field{Base: expr.PayloadBaseLLHeader, Offset: 12, Size: 2}
	for _, protocol := range []uint16{unix.ETH_P_IP, unix.ETH_P_IPV6} {
		match := slices.Concat(destination.Is(r.Gateway[:]...), etherType.Is(nft.U16(protocol)...))
		for _, a := range r.Own {
			if a.Is4() == (protocol == unix.ETH_P_IP) {
				match = append(match, nft.Not(nft.Destination(a).Is(a.AsSlice()...))...)
			}
		}
		rules.Add("", match, []expr.Any{
			&expr.Immediate{Register: 1, Data: r.Host[:]},
			&expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: destination.Base, Len: destination.Size},
		})
	}
}

package collect

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestDuplicatesOfPublishedPorts(t *testing.T) {
	focus := &facts.Focus{Published: []facts.Published{
		{Protocol: facts.UDP, At: netip.MustParseAddrPort("0.0.0.0:9125"), To: 8125},
		{Protocol: facts.UDP, At: netip.MustParseAddrPort("0.0.0.0:1123"), To: 123},
	}}
	checkTwoPorts(t, withAddress("", "192.0.2.1/24"), focus)
}

// The ports are known only from the host's DNAT rules, as when the operator has written them.
func TestDuplicatesOfTranslatedPorts(t *testing.T) {
	linktest.Enter(t)
	container := netip.MustParseAddr("10.42.0.2")
	_, err := nft.With(nftables.TableFamilyIPv4, "nat", func(table *nft.Table) (nft.Change, error) {
		return table.Apply(&nft.Ruleset{Chains: []nft.Chain{{
			Chain: nft.BaseChain("PREROUTING", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest),
			Rules: func(r *nft.Rules) {
				r.Add("", nft.Protocol(unix.IPPROTO_UDP), nft.ToPort(9125), nft.LoadPort(8125), nft.DNAT(container))
				r.Add("", nft.Protocol(unix.IPPROTO_UDP), nft.ToPort(1123), nft.LoadPort(123), nft.DNAT(container))
			},
		}}})
	})
	linktest.Must(t, err)
	host := withAddress("", "192.0.2.1/24")
	host.Firewall, err = firewall.Read(nil)
	linktest.Must(t, err)
	checkTwoPorts(t, host, &facts.Focus{Addresses: []netip.Addr{container}})
}

// checkTwoPorts has a client that sends one-way datagrams to one port of the host, and gets replies from another.
func checkTwoPorts(t *testing.T, host *facts.Namespace, focus *facts.Focus) {
	seen := func(container, server string, outcome facts.Outcome) *facts.Attempts {
		return &facts.Attempts{
			Container: container, Inbound: true, Protocol: facts.UDP, Client: netip.MustParseAddr("198.51.100.7"),
			Server: netip.MustParseAddrPort(server), Outcomes: map[facts.Outcome]int{outcome: 3},
		}
	}
	for _, repliesLeave := range []bool{true, false} {
		oneWay, answered := seen("", "192.0.2.1:9125", facts.NoAnswer), seen("", "192.0.2.1:1123", facts.Answered)
		if !repliesLeave {
			answered = seen("", "192.0.2.1:1123", facts.NoAnswer)
		}
		inside := []*facts.Attempts{seen("web", "10.42.0.2:8125", facts.NoAnswer), seen("web", "10.42.0.2:123", facts.Answered)}

		got := withoutDuplicates(host, focus, append(inside, oneWay, answered))
		if !slices.Equal(got, []*facts.Attempts{oneWay, answered}) {
			t.Errorf("replies leave the host: %v; it lists %d attempts, want those of the host", repliesLeave, len(got))
		}
		if oneWay.Lost || answered.Lost == repliesLeave {
			t.Errorf("replies leave the host: %v; lost at 9125: %v, at 1123: %v", repliesLeave, oneWay.Lost, answered.Lost)
		}
	}
}

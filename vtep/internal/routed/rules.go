package routed

import (
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nft"
)

const (
	family      = nftables.TableFamilyINet
	tablePrefix = "overlayd-routed-" // the VNI follows
	snatChain   = "source_nat"
	spoofed     = "source_ip_spoofed" // a chain and its counter
	vethSet     = "containers"
	anyVeth     = "veth*" // as the plugin ptp names them
	maxConflist = 1 << 20
)

func (h *Host) writeRules(spec *Spec) error {
	if h.table == nil {
		t, err := nft.Open(family, tablePrefix+h.vni.String())
		if err == nil {
			if err = t.Watch(h.wake.Notify); err != nil {
				err = errors.Join(err, t.Close())
			}
		}
		if err != nil {
			return unlessLegacy(spec, err)
		}
		h.table = t
	}
	_, err := h.table.Apply(ruleset(spec, h.veths))
	return unlessLegacy(spec, err)
}

// unlessLegacy ignores missing nftables support on a legacy host, which never needed it.
func unlessLegacy(spec *Spec, err error) error {
	if spec.Legacy && nft.Unsupported(err) {
		return nil
	}
	return err
}

func within(field func(netip.Addr) nft.Field, p netip.Prefix) []expr.Any {
	return append(nft.OfFamily(p.Addr()), field(p.Addr()).Within(p)...)
}

func ruleset(spec *Spec, containers map[int]fitted) *nft.Ruleset {
	egress := !spec.Legacy && masquerades(spec.CNIConfig)
	// The rules of kube-proxy and of the operator come first.
	priority := nftables.ChainPriorityRef(*nftables.ChainPriorityNATSource + 1)
	w := &nft.Ruleset{Chains: []nft.Chain{{
		Chain:  nft.BaseChain(snatChain, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority),
		Inputs: []any{spec.Device, spec.Addresses, spec.Blocks, spec.Permit, egress},
		Rules:  func(r *nft.Rules) { spec.addSNATRules(r, egress) },
	}}}
	if spec.Legacy || spec.NoSourceCheck {
		return w
	}
	veths := nft.Set{Set: nftables.Set{Name: vethSet, KeyType: nftables.TypeIFName, KeyByteOrder: binaryutil.NativeEndian}, Elements: map[string]string{}}
	for _, veth := range containers {
		veths.Elements[string(nft.DeviceName(veth.name))] = ""
	}
	w.Sets, w.Counters = []nft.Set{veths}, []string{spoofed}
	w.Chains = append(w.Chains,
		nft.Chain{Chain: nft.BaseChain("sources", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw), Rules: checkSources},
		nft.Chain{Chain: nftables.Chain{Name: spoofed}, Inputs: spec.Addresses, Rules: spec.dropSpoofed},
	)
	return w
}

// addSNATRules masquerades with random ports. Otherwise two connections can get one port at the same time, and one loses its SYN.
func (s *Spec) addSNATRules(r *nft.Rules, egress bool) {
	into, accept, masquerade := nft.Device(expr.MetaKeyOIFNAME, s.Device), nft.Verdict(expr.VerdictAccept), []expr.Any{&expr.Masq{FullyRandom: true}}
	for _, p := range s.Permit.Addresses {
		r.Add("containers keep their addresses on the network", into, within(nft.Source, p), accept)
	}
	for _, p := range s.Addresses {
		if own := netip.PrefixFrom(p.Addr(), p.Addr().BitLen()); !s.Permit.Router {
			r.Add("other hosts accept only addresses of this host", into, within(nft.Destination, p), nft.Not(within(nft.Source, own)), masquerade)
		}
		r.Add("to a container", within(nft.Destination, p), accept)
	}
	for _, p := range s.Blocks {
		if egress {
			r.Add("masquerade egress", within(nft.Source, p), nft.Not(nft.Device(expr.MetaKeyOIFNAME, "lo")), masquerade)
		}
	}
}

func checkSources(r *nft.Rules) {
	noRouteBack := nft.Equal(&expr.Fib{Register: 1, FlagSADDR: true, FlagIIF: true, ResultOIF: true, FlagPRESENT: true}, make([]byte, 4))
	r.Add("the source is not behind this veth", nft.Device(expr.MetaKeyIIFNAME, anyVeth), noRouteBack, nft.Jump(spoofed))
}

// dropSpoofed drops spoofed sources. Its subnet rules also cover containers that started while no daemon ran.
func (s *Spec) dropSpoofed(r *nft.Rules) {
	drop := slices.Concat(nft.Counter(spoofed), nft.Verdict(expr.VerdictDrop))
	for _, p := range []string{"ff02::/16", "fe80::/10"} {
		r.Add("neighbour discovery begins before the route exists", within(nft.Destination, netip.MustParsePrefix(p)), nft.Protocol(unix.IPPROTO_ICMPV6), nft.Verdict(expr.VerdictAccept))
	}
	for _, p := range s.Addresses {
		r.Add("the address of another container", within(nft.Source, p), drop)
	}
	r.Add("a container has only its own addresses", []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Lookup{SourceRegister: 1, SetName: vethSet}}, drop)
}

// masquerades reports whether a conflist leaves egress SNAT on. It returns true if the file is unreadable.
func masquerades(conflist string) bool {
	f, err := os.OpenFile(conflist, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return true
	}
	defer f.Close()
	type plugin struct{ Type, IPMasq any }
	var list struct{ Plugins []plugin }
	return json.NewDecoder(io.LimitReader(f, maxConflist)).Decode(&list) != nil || !slices.Contains(list.Plugins, plugin{"ptp", false})
}

// Spoofed returns what the source check has dropped.
func (h *Host) Spoofed() (nft.Count, error) {
	if h == nil {
		return nft.Count{}, nil
	}
	all, err := nft.With(family, tablePrefix+h.vni.String(), (*nft.Table).Counters)
	return all[spoofed], err
}

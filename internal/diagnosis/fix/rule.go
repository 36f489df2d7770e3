package fix

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// State selects packets by their connection.
type State string

// The values of State, as iptables lists them.
const (
	Replies       State = "RELATED,ESTABLISHED"
	DNAT          State = "DNAT" // connections to published ports, in both directions
	RepliesOrDNAT State = Replies + "," + DNAT
)

// Rule is traffic to accept. A zero field matches everything.
type Rule struct {
	In, Out  string // devices; a trailing * stands for any rest
	Src, Dst []netip.Prefix
	Protocol string // "tcp" or "udp"; required with Port
	Port     uint16 // the destination port
	State    State
	Via      string // the device on which the packets are expected. It selects a zone of firewalld, and no rule matches it.
	// Except are subnets behind other devices than Out. They stay closed under firewalld, which cannot always match Out.
	Except []netip.Prefix
}

// Family returns the rules that can match packets of one family, with only the addresses of that family.
func Family(rules []Rule, six bool) (out []Rule) {
	only := func(all []netip.Prefix) []netip.Prefix {
		return slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool { return p.Addr().Is6() != six })
	}
	for _, r := range rules {
		src, dst := only(r.Src), only(r.Dst)
		if (len(src) > 0) == (len(r.Src) > 0) && (len(dst) > 0) == (len(r.Dst) > 0) {
			r.Src, r.Dst = src, dst
			out = append(out, r)
		}
	}
	return out
}

// Each returns one rule for each pair of a source and a destination.
func Each(rules []Rule) (out []Rule) {
	split := func(all []netip.Prefix) [][]netip.Prefix {
		if len(all) == 0 {
			return [][]netip.Prefix{nil}
		}
		return slices.Collect(slices.Chunk(all, 1))
	}
	for _, r := range rules {
		for _, src := range split(r.Src) {
			for _, dst := range split(r.Dst) {
				one := r
				one.Src, one.Dst = src, dst
				out = append(out, one)
			}
		}
	}
	return out
}

// maxHosts is how many hosts a fix lists one by one.
const maxHosts = 16

// Hosts returns prefixes that cover the addresses. A few hosts get one each. More get the smallest prefix that covers those of
// each /24 or /64.
func Hosts(addresses []netip.Addr) (out []netip.Prefix) {
	all := make([]netip.Addr, len(addresses))
	for i, a := range addresses {
		all[i] = a.Unmap().WithZone("")
	}
	slices.SortFunc(all, netip.Addr.Compare)
	all = slices.Compact(all)
	for _, a := range all {
		widest := 64
		if a.Is4() {
			widest = 24
		}
		if n := len(out) - 1; len(all) > maxHosts && n >= 0 && netip.PrefixFrom(a, widest).Contains(out[n].Addr()) {
			for !out[n].Contains(a) {
				out[n] = netip.PrefixFrom(out[n].Addr(), out[n].Bits()-1).Masked()
			}
			continue
		}
		out = append(out, netip.PrefixFrom(a, a.BitLen()))
	}
	return out
}

// list joins prefixes with commas. It writes a single address without its length.
func list(all []netip.Prefix) string {
	texts := make([]string, len(all))
	for i, p := range all {
		texts[i] = p.Masked().String()
		if p.IsSingleIP() {
			texts[i] = p.Addr().String()
		}
	}
	return strings.Join(texts, ",")
}

// plus writes a device's wildcard as iptables, ufw and firewalld do.
func plus(device string) string {
	if prefix, ok := strings.CutSuffix(device, "*"); ok {
		return prefix + "+"
	}
	return device
}

func (r Rule) port() string { return strconv.Itoa(int(r.Port)) }

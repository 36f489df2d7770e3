package rules

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// title names a namespace, and a container's address too.
func (c *scene) title(n *facts.Namespace) string {
	for i := range n.Links {
		if a := n.Links[i].Address(); a.IsValid() && n.Role == facts.Container && n.Links[i].Name != "lo" {
			return fmt.Sprintf("%s (%v)", n.Title(), a.Addr())
		}
	}
	return n.Title()
}

// device returns the name of a device, or "".
func (c *scene) device(index int) string {
	if l := c.in.Link(index); l != nil {
		return l.Name
	}
	return ""
}

// on names a device, and the container at its other end.
func (c *scene) on(index int) string {
	l := c.in.Link(index)
	if l == nil {
		return "its interface"
	}
	if n := c.byInode[l.Peer.Namespace]; n != nil && n.Role == facts.Container {
		return l.Name + ", the veth of " + c.title(n) + ","
	}
	return l.Name
}

// address adds the name of another container of this host.
func (c *scene) address(a netip.Addr) string {
	if n := c.containers[a]; n != nil && n != c.in {
		return fmt.Sprintf("%s (%v)", n.Title(), a)
	}
	return a.String()
}

func protocolName(d *facts.KernelDrop) string {
	names := map[uint8]string{
		unix.IPPROTO_TCP:    "TCP",
		unix.IPPROTO_UDP:    "UDP",
		unix.IPPROTO_ICMP:   "ICMP",
		unix.IPPROTO_ICMPV6: "ICMPv6",
		unix.IPPROTO_SCTP:   "SCTP",
		unix.IPPROTO_ESP:    "ESP",
		unix.IPPROTO_GRE:    "GRE",
		unix.IPPROTO_IPIP:   "IPIP",
	}
	switch {
	case d.EtherType == unix.ETH_P_ARP:
		return "ARP"
	case d.EtherType != unix.ETH_P_IP && d.EtherType != unix.ETH_P_IPV6:
		return fmt.Sprintf("EtherType %#04x", d.EtherType)
	}
	return cmp.Or(names[d.Protocol], fmt.Sprint("IP protocol ", d.Protocol))
}

// packets describes traced drops, as in "12 packets in 4 s, TCP from 10.0.0.2 to 10.0.0.3 port 80".
func (c *scene) packets(b batch) string {
	d, text := b[0], counted(b.count(), "packet")+during(b.span())
	if age := c.age(b); age > liveFor {
		text += fmt.Sprintf(" until %.0f s ago", age.Seconds())
	}
	text += ", "
	if slices.ContainsFunc(b, func(o *facts.KernelDrop) bool {
		return o.Source != d.Source || o.Destination != d.Destination || o.Port != d.Port
	}) {
		text += "such as "
	}
	text += protocolName(d)
	if !d.Source.IsValid() {
		return text
	}
	from, to := c.address(d.Source), c.address(d.Destination)
	if isReply(d) && d.Port != 0 {
		from += fmt.Sprint(" port ", d.SourcePort)
	} else if d.Port != 0 {
		to += fmt.Sprint(" port ", d.Port)
	}
	return fmt.Sprintf("%s from %s to %s", text, from, to)
}

// firstFlow describes the flow with the most drops. It is "" if none was traced.
func (c *scene) firstFlow(b batch) string {
	if len(b) == 0 || !b[0].Source.IsValid() {
		return ""
	}
	return fmt.Sprintf("%s from %s to %s", protocolName(b[0]), c.address(b[0].Source), c.address(b[0].Destination))
}

// amount describes the rise of a counter, as in "97 datagrams (45 %) in 12 s".
func (c *scene) amount(r facts.Rise, noun string) string {
	share, when := r.Recent, during(r.Until.Sub(r.Since))
	if age := c.Evidence.Ended.Sub(r.Until); share.Count == 0 {
		share, when = r.Before, " at an earlier time"
	} else if age > freshFor {
		when += fmt.Sprintf(" until about %.0f s ago", age.Seconds())
	}
	if share.Of == 0 {
		return counted(share.Count, noun) + when
	}
	percent := 100 * share.Ratio()
	decimals := 0
	if percent < 10 {
		decimals = 1
	}
	return fmt.Sprintf("%s (%.*f %%)%s", counted(share.Count, noun), decimals, percent, when)
}

func counted(n uint64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func during(d time.Duration) string { return fmt.Sprintf(" in %.0f s", math.Ceil(max(d.Seconds(), 1))) }

// sysctl returns the fix that sets a sysctl of the scene's namespace.
func (c *scene) sysctl(key string, value any) string {
	if c.host {
		return fix.Sysctl(c.Files, key, value).String()
	}
	command := inside(c.in) + "sysctl -w " + printable.Shell(fmt.Sprint(key, "=", value))
	return "run `" + command + "`, and add that to the container's sysctls"
}

// setting returns the numbers of a sysctl. It has at least three, which are 0 if the sysctl is missing.
func (c *scene) setting(key string) []int {
	var out []int
	for field := range strings.FieldsSeq(c.Settings[key]) {
		n, _ := strconv.Atoi(field)
		out = append(out, n)
	}
	return append(out, 0, 0, 0)
}

// socket returns the open TCP listener or UDP socket that has dropped the most lately, and false if there is none.
func (c *scene) socket(tcp bool) (facts.Socket, bool) {
	var (
		worst facts.Socket
		most  facts.Rise
	)
	for _, s := range c.Sockets {
		for _, r := range c.Rises {
			if r.Name == facts.SocketDrops && r.Socket == s.Inode && s.TCP == tcp &&
				cmp.Or(cmp.Compare(r.Recent.Count, most.Recent.Count), cmp.Compare(r.Before.Count, most.Before.Count)) > 0 {
				worst, most = s, r
			}
		}
	}
	return worst, worst.Inode != 0
}

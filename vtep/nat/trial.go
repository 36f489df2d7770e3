package nat

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// Packet is the first packet of a connection that the host routes.
type Packet struct {
	In, Out    string // its input and output devices, as far as they are known
	Src, Dst   netip.Addr
	Protocol   byte
	DstPort    uint16
	Translated bool // Dst is the result of DNAT
	ToHost     bool // Dst is an address of the host
}

// Fate is the verdict of the rules for a packet.
type Fate struct {
	Dropped bool
	Rule    string             // the comment of the rule that decides; "" if none does
	Reason  forward.DropReason // under which a drop is counted; NotDropped if it is not
	To      netip.AddrPort     // its destination after DNAT; invalid without DNAT
	Own     bool               // it is masqueraded
}

// Trial follows packets through the rules of this package that the kernel had when Read was called.
type Trial struct{ chains []*firewall.Chain }

// Read reads the rules. Without a table, no rule decides about any packet.
func Read() (*Trial, error) {
	r, err := firewall.Read(func(c *firewall.Chain) bool { return c.Table.Name == tableName })
	if err != nil {
		return nil, err
	}
	return &Trial{r.Chains}, nil
}

// Arrives evaluates the prerouting chains.
func (t *Trial) Arrives(p *Packet) Fate { return t.through(p, "loopback", "from_outside") }

// Starts evaluates the output chain, for a locally generated packet.
func (t *Trial) Starts(p *Packet) Fate { return t.through(p, "from_host") }

// Passes evaluates the forward and postrouting chains.
func (t *Trial) Passes(p *Packet) Fate {
	return t.through(p, "apart", "addresses", "masquerade_egress")
}

func (t *Trial) through(p *Packet, chains ...string) (f Fate) {
	for _, name := range chains {
		i := slices.IndexFunc(t.chains, func(c *firewall.Chain) bool { return c.Name == name })
		if i < 0 || f.Dropped || f.Own {
			continue
		}
		r := t.chains[i].Follow(firewall.Packet{
			In: p.In, Out: p.Out, Src: p.Src, Dst: p.Dst, Protocol: p.Protocol, DstPort: p.DstPort, DNAT: p.Translated, ToLocal: p.ToHost,
		})
		if name == "masquerade_egress" && r.SNAT == nil {
			continue // an earlier chain has the rule that decides
		}
		f = (Fate{Dropped: r.Dropped, Rule: r.Rule.Comment, Own: r.SNAT != nil})
		if len(r.Targets) > 0 {
			f.To = r.Targets[0]
		}
		for _, reason := range reasons {
			if r.Dropped && strings.HasSuffix(r.Rule.Counter, "_"+reason.String()) {
				f.Reason = reason
			}
		}
	}
	return f
}

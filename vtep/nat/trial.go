package nat

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/nft"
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

// Fate is what the rules do with a packet.
type Fate struct {
	Dropped bool
	Rule    string             // the comment of the rule that decides; "" if none does
	Reason  forward.DropReason // under which a drop is counted; NotDropped if it is not
	To      netip.AddrPort     // its destination after DNAT; invalid without DNAT
	Own     bool               // it is masqueraded
}

// Trial follows packets through the rules of this package that the kernel had when Read was called.
type Trial struct{ rules filter }

// Read reads the rules. Without a table, no rule decides about any packet.
func Read() (*Trial, error) {
	conn, chains, err := nft.ListChains()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	t, table := new(Trial), &nftables.Table{Family: family, Name: tableName}
	if t.rules, err = readFilter(conn, chains, table); err == nil {
		t.rules.sets, err = conn.Sets(table, true)
	}
	if err != nil {
		return nil, err
	}
	return t, nil
}

// Arrives returns what happens before the kernel routes the packet.
func (t *Trial) Arrives(p *Packet) Fate { return t.through(p, "loopback", "from_outside") }

// Starts returns what happens to a packet of the host itself.
func (t *Trial) Starts(p *Packet) Fate { return t.through(p, "from_host") }

// Passes returns what happens when the packet is forwarded from one device to another.
func (t *Trial) Passes(p *Packet) Fate { return t.through(p, "apart", "addresses") }

func (t *Trial) through(p *Packet, chains ...string) (f Fate) {
	known := &packet{Packet: p, state: expr.CtStateBitNEW, dnat: p.Translated}
	for _, c := range chains {
		if f, _ = t.rules.follow(c, known, 0); f.Dropped {
			break
		}
	}
	return f
}

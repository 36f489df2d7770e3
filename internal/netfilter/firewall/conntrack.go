package firewall

import (
	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// beforeConntrack says whether the chain sees packets ahead of conntrack. At conntrack's own priority, either may come first.
func (c *Chain) beforeConntrack() truth {
	priority := *nftables.ChainPriorityConntrack
	switch {
	case c.before(priority):
		return yes
	case c.before(priority + 1):
		return unknown
	}
	return no
}

// states returns the conntrack states that this chain may see, as a bit mask.
func (e *evaluation) states() State {
	p := &e.Packet
	if p.State == Untracked {
		return Untracked
	}
	if p.untracked && !p.mayHaveZone { // a zone and notrack cancel each other, depending on their order and the tool
		return Untracked
	}
	var possible State
	if p.mayBeUntracked {
		possible |= Untracked
	}
	early := e.base.beforeConntrack()
	if early != yes {
		possible |= p.State
	}
	if early != no {
		possible |= Invalid
	}
	if early != no && p.mayHaveZone { // the zone's template counts as a new connection
		possible |= New
	}
	return possible
}

// readStates is states for a rule that matches by the state. See Packet.Class.
func (e *evaluation) readStates() State {
	possible := e.states()
	e.meant = e.meant || possible&Established != 0
	return possible
}

// within says whether the packet has one of the wanted states, if s are those that it may have.
func (s State) within(wanted State) truth {
	switch {
	case s&wanted == 0:
		return no
	case s&^wanted == 0:
		return yes
	}
	return unknown
}

func (e *evaluation) hasState(wanted State) truth { return e.readStates().within(wanted) }

// hasEntry says whether the packet has a conntrack entry.
func (e *evaluation) hasEntry() truth { return e.states().within(New | Established | Related) }

// notrack has no effect after conntrack.
func notrack(e *evaluation) truth {
	early := e.base.beforeConntrack()
	unsureForClass := e.Packet.Class && !e.certain() // such a rule counts only if it accepts
	if early == no || unsureForClass {
		return yes
	}
	exempts := early == yes && e.certain() && !e.Packet.mayHaveZone
	if exempts && e.NoTrack == nil {
		e.NoTrack = &e.rule
	}
	to := e.Packet.metadata
	to.mayBeUntracked = true
	to.untracked = to.untracked || early == yes
	return e.change(to)
}

// setZone gives the packet a conntrack template.
func setZone(e *evaluation) truth {
	e.Packet.mayHaveZone, e.wrote = true, true
	return yes
}

// ct returns the step for the expression ct of nftables.
func ct(a nft.Attrs) step {
	key, to := a.Get(unix.NFTA_CT_KEY).Number(), a.Get(unix.NFTA_CT_DREG)
	switch {
	case to == nil && key == unix.NFT_CT_ZONE:
		return setZone
	case to == nil:
		return always(yes)
	case key == unix.NFT_CT_STATE:
		return func(e *evaluation) truth { return e.store(to, stateValue(e.readStates())) }
	}
	return func(e *evaluation) truth {
		e.store(to, e.Packet.entryValue(key))
		return e.hasEntry() // without one, the kernel leaves the rule
	}
}

func stateValue(possible State) value {
	bits := native(uint32(possible))
	if single := possible&(possible-1) == 0; single {
		return exact(bits...)
	}
	return value(nil).masked(bits, nil)
}

// entryValue returns a field of the packet's conntrack entry.
func (p *Packet) entryValue(key uint64) value {
	switch {
	case key == unix.NFT_CT_DIRECTION && p.Reply:
		return exact(1)
	case key == unix.NFT_CT_DIRECTION:
		return exact(0)
	case key == unix.NFT_CT_STATUS && p.DNAT: // the only bit that is known
		return value(nil).masked(native(^uint32(nft.StatusDNAT)), native(nft.StatusDNAT))
	case key == unix.NFT_CT_STATUS:
		return value(nil).masked(native(^uint32(nft.StatusDNAT)), nil)
	}
	return nil
}

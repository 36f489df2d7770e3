package watch

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
)

// A packet socket misses an attempt that ends before its first packet reaches a device, and it takes a reply for delivered that the
// firewall then drops. The functions in this file correct both from other evidence.

// listing is the attempts of a host's containers.
type listing struct {
	containers map[uint64]*facts.Namespace
	owners     map[netip.Addr]*facts.Namespace // nil for an address that several containers have
	all        map[uint64][]*facts.Attempts
	names      map[uint64]map[netip.Addr]string // what each container has looked up
}

func newListing(namespaces []*facts.Namespace) *listing {
	l := &listing{
		containers: map[uint64]*facts.Namespace{},
		owners:     map[netip.Addr]*facts.Namespace{},
		all:        map[uint64][]*facts.Attempts{},
		names:      map[uint64]map[netip.Addr]string{},
	}
	for _, n := range namespaces {
		if n.Role != facts.Container {
			continue
		}
		l.containers[n.Inode] = n
		for _, a := range n.Addresses() {
			if owner, taken := l.owners[a]; taken && owner != n {
				l.owners[a] = nil
			} else {
				l.owners[a] = n
			}
		}
	}
	return l
}

func (l *listing) add(n *facts.Namespace, a *facts.Attempts) {
	if n.IsBroadcast(a.Server.Addr()) { // nobody has to answer
		return
	}
	a.Namespace = n.Inode
	if n.Role == facts.Container {
		a.Container, a.Detached, a.Changing = n.Name, n.Detached(), n.Changing
	}
	if a.Protocol != facts.DNS && !a.Inbound {
		a.Name = l.names[n.Inode][a.Server.Addr()]
	}
	l.all[n.Inode] = append(l.all[n.Inode], a)
}

// addLedger records what the devices of a namespace have shown. domains are its search domains.
func (l *listing) addLedger(n *facts.Namespace, seen *ledger, domains []string) {
	all := seen.attempts(domains)
	l.names[n.Inode] = seen.names
	for _, a := range all {
		l.add(n, a)
	}
}

// find returns the attempts of a container with a server. There is one entry for each client or name.
func (l *listing) find(n *facts.Namespace, who pair) (found []*facts.Attempts) {
	for _, a := range l.all[n.Inode] {
		sameClient := !who.inbound || a.Client == who.client
		if a.Inbound == who.inbound && a.Protocol == who.protocol && a.Server == who.server && sameClient {
			found = append(found, a)
		}
	}
	return found
}

// outbound returns the pair of a container's packet to a server.
func outbound(protocol facts.Protocol, client netip.Addr, server netip.AddrPort) pair {
	server = asClientSees(server)
	if protocol == facts.UDP && server.Port() == dnsPort {
		protocol = facts.DNS
	}
	return pair{protocol: protocol, client: client, server: server}
}

// addUnseen records attempts, unless their pair is listed already. It returns the entries of the pair.
func (l *listing) addUnseen(n *facts.Namespace, who pair, outcome facts.Outcome, count int) []*facts.Attempts {
	if found := l.find(n, who); len(found) > 0 {
		return found
	}
	if len(l.all[n.Inode]) >= 3*maxTallies || !isUnicast(who.server.Addr()) {
		return nil
	}
	a := who.attempts(map[facts.Outcome]int{outcome: count})
	l.add(n, a)
	return []*facts.Attempts{a}
}

// addCalls records the attempts that the container's routes have refused.
func (l *listing) addCalls(calls []kerneldrops.FailedCall) {
	for _, c := range calls {
		n, to := l.containers[c.Namespace], c.To.Addr()
		if n == nil || to.IsLinkLocalUnicast() && to.Is6() { // without a zone, that is no matter of routes
			continue
		}
		protocol := facts.TCP
		if !c.Stream {
			protocol = facts.UDP
		}
		// To sort the addresses of a name, a resolver connects a UDP socket to each. These are the ports of glibc, musl and Go.
		port := c.To.Port()
		onlySorts := !c.Stream && (port == 0 || port == 65535 || port == dnsPort && l.names[n.Inode][to] != "")
		own := n.Addresses()
		lacksFamily := len(own) > 0 && !slices.ContainsFunc(own, func(a netip.Addr) bool { return a.Is4() == to.Is4() })
		if onlySorts || !c.Stream && lacksFamily {
			continue
		}
		l.addUnseen(n, outbound(protocol, netip.Addr{}, c.To), facts.Unroutable, int(c.Count))
	}
}

// addStalls records the connections that repeat their SYN or their data.
func (l *listing) addStalls(losses *facts.Losses) {
	n := l.containers[losses.Namespace]
	if n == nil {
		return
	}
	for _, s := range losses.Stalls {
		if len(s.Ports) == 0 {
			continue
		}
		server := netip.AddrPortFrom(s.Remote, s.Ports[0])
		var found []*facts.Attempts
		switch {
		case s.Stuck > s.Working && s.Inbound:
			found = l.inboundFrom(n, server)
		case s.Stuck > s.Working:
			found = l.addUnseen(n, outbound(facts.TCP, netip.Addr{}, server), facts.Stalled, s.Stuck)
		case s.Opening > 0:
			found = l.addUnseen(n, outbound(facts.TCP, netip.Addr{}, server), facts.NoAnswer, s.Opening)
		}
		for _, a := range found {
			a.Process = s.Process
			if s.Stuck > s.Working && a.Outcomes[facts.Stalled] == 0 {
				move(a, facts.Stalled, s.Stuck)
			}
		}
	}
}

// inboundFrom returns the connections of a client to a port of the container. at has the address of the one, and the port of the other.
func (l *listing) inboundFrom(n *facts.Namespace, at netip.AddrPort) []*facts.Attempts {
	return slices.DeleteFunc(slices.Clone(l.all[n.Inode]), func(a *facts.Attempts) bool {
		return !a.Inbound || a.Protocol != facts.TCP || a.Client != at.Addr() || a.Server.Port() != at.Port()
	})
}

// move gives some attempts that were taken for answered another outcome.
func move(a *facts.Attempts, to facts.Outcome, n int) {
	a.Outcomes[to] += n
	a.Outcomes[facts.Answered] -= n
	if a.Outcomes[facts.Answered] <= 0 {
		delete(a.Outcomes, facts.Answered)
	}
}

// addDrops records the requests and the replies that the kernel has dropped since a time. own says whether the drops in a namespace
// are overlayd's.
func (l *listing) addDrops(all []*facts.Losses, since time.Time, own func(namespace uint64) bool) {
	lostReplies := map[*facts.Attempts]int{}
	for _, losses := range all {
		for i := range losses.Drops {
			d := &losses.Drops[i].Drop
			protocol := protocolOfDrop(d)
			if protocol == "" || d.Last.Before(since) {
				continue
			}
			if !isDroppedReply(d) {
				l.addDroppedRequest(d, protocol, since, own(d.Namespace))
				continue
			}
			for _, a := range l.askersOf(d, protocol) {
				lostReplies[a] += countSince(d, since)
			}
		}
	}
	for a, lost := range lostReplies {
		// The client repeats a request whose reply is lost by chance.
		answered := a.Outcomes[facts.Answered]
		a.Lost = a.Lost || 2*lost >= answered
		if a.Lost && answered > 0 {
			move(a, facts.NoAnswer, min(lost, answered))
		}
	}
}

// protocolOfDrop returns "" for a drop that ends no attempt.
func protocolOfDrop(d *kerneldrops.Drop) facts.Protocol {
	// A closed port answers, a bridge floods copies, and a full queue takes only some packets.
	incidental := d.Reason == kerneldrops.NoSocket || d.Reason == "OTHERHOST" || kerneldrops.Queue(d.Reason)
	const discardPort = 9 // a trace sends there to have a neighbour resolved
	switch {
	case incidental || d.Probe || d.Port == 0 || d.Port == discardPort:
		return ""
	case d.Protocol == unix.IPPROTO_UDP:
		return facts.UDP
	case d.Protocol == unix.IPPROTO_TCP && d.TCPFlags&kerneldrops.FlagSYN != 0:
		return facts.TCP
	}
	return ""
}

func isDroppedReply(d *kerneldrops.Drop) bool {
	if d.Protocol == unix.IPPROTO_TCP {
		return d.TCPFlags&kerneldrops.FlagACK != 0
	}
	p := packet{src: netip.AddrPortFrom(d.Source, d.SourcePort), dst: netip.AddrPortFrom(d.Destination, d.Port)}
	return d.Conn == kerneldrops.ConnReply || d.Conn != kerneldrops.ConnNew && !p.toServer()
}

// countSince estimates the part of a drop's packets that came after a time. The daemon remembers earlier ones too.
func countSince(d *kerneldrops.Drop, since time.Time) int {
	if !d.First.Before(since) {
		return int(d.Count)
	}
	return max(1, int(float64(d.Count)*float64(d.Last.Sub(since))/float64(d.Last.Sub(d.First))))
}

// endsOfDrop returns the containers that have sent a dropped packet, and that should get it. Either may be nil.
func (l *listing) endsOfDrop(d *kerneldrops.Drop) (sender, receiver *facts.Namespace) {
	sender, receiver = l.owners[d.Source], l.owners[d.Destination]
	if in := l.containers[d.Namespace]; in != nil && d.Destination.IsLoopback() {
		return in, in
	}
	return sender, receiver
}

func (l *listing) addDroppedRequest(d *kerneldrops.Drop, protocol facts.Protocol, since time.Time, byOverlayd bool) {
	server := netip.AddrPortFrom(d.Destination, d.Port)
	var found []*facts.Attempts
	switch sender, receiver := l.endsOfDrop(d); {
	case sender != nil && d.Namespace != sender.Inode && l.failsAlready(sender, protocol):
		// DNAT may have changed the server on the way, so only a pair that the container has shown is marked.
		found = l.find(sender, outbound(protocol, d.Source, server))
	case sender != nil:
		found = l.addUnseen(sender, outbound(protocol, d.Source, server), facts.NoAnswer, countSince(d, since))
	case receiver != nil && !byOverlayd:
		who := pair{inbound: true, protocol: protocol, client: d.Source, server: server}
		found = l.addUnseen(receiver, who, facts.NoAnswer, countSince(d, since))
	}
	for _, a := range found {
		a.Lost = a.Lost || a.Outcomes[facts.Answered] == 0
	}
}

func (l *listing) failsAlready(n *facts.Namespace, protocol facts.Protocol) bool {
	return slices.ContainsFunc(l.all[n.Inode], func(a *facts.Attempts) bool {
		return !a.Inbound && (a.Protocol == facts.TCP) == (protocol == facts.TCP) && a.Unsuccessful() > 0
	})
}

// askersOf returns the attempts whose reply a drop is.
func (l *listing) askersOf(d *kerneldrops.Drop, protocol facts.Protocol) (found []*facts.Attempts) {
	server := netip.AddrPortFrom(d.Source, d.SourcePort)
	sender, receiver := l.endsOfDrop(d)
	if receiver != nil {
		found = l.find(receiver, outbound(protocol, d.Destination, server))
	}
	if sender != nil {
		found = append(found, l.find(sender, pair{inbound: true, protocol: protocol, client: d.Destination, server: server})...)
	}
	return found
}

// finish returns all attempts in a fixed order. A pair of two watched containers is listed once, as its client sees it.
func (l *listing) finish() (all []*facts.Attempts) {
	for _, attempts := range l.all {
		markReplaced(attempts)
		for _, a := range attempts {
			if !l.mergeIntoClient(a) {
				all = append(all, a)
			}
		}
	}
	slices.SortFunc(all, func(a, b *facts.Attempts) int {
		return cmp.Or(cmp.Compare(a.Container, b.Container), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Name, b.Name),
			a.Server.Compare(b.Server), a.Client.Compare(b.Client))
	})
	return all
}

// mergeIntoClient reports whether a container of this host lists some inbound attempts as its own.
func (l *listing) mergeIntoClient(a *facts.Attempts) bool {
	client := l.owners[a.Client]
	if !a.Inbound || client == nil {
		return false
	}
	same := l.find(client, outbound(a.Protocol, a.Client, a.Server))
	for _, own := range same {
		own.Lost = own.Lost || a.Outcomes[facts.Answered] > 0 && own.Outcomes[facts.NoAnswer] == own.Total()
	}
	return len(same) > 0
}

// markReplaced finds the failures of one container that its client has made up for in the other address family (RFC 8305).
func markReplaced(attempts []*facts.Attempts) {
	for _, a := range attempts {
		if a.Inbound || a.Protocol == facts.DNS || a.Unsuccessful() == 0 {
			continue
		}
		a.Replaced = slices.ContainsFunc(attempts, func(other *facts.Attempts) bool {
			sameService := !other.Inbound && other.Protocol == a.Protocol && other.Server.Port() == a.Server.Port()
			sameHost := a.Name == other.Name && a.Server.Addr().IsLoopback() == other.Server.Addr().IsLoopback()
			otherFamily := other.Server.Addr().Is4() != a.Server.Addr().Is4()
			return sameService && sameHost && otherFamily && other.Outcomes[facts.Answered] > 0
		})
	}
}

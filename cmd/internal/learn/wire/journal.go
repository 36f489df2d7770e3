package wire

import (
	"bytes"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
)

// Sighting is a datagram at one end of one link.
type Sighting struct {
	Place  string // a host, or the router
	Device string
	Out    bool // it left the place; otherwise it arrived
	Time   time.Time
	Frame  []byte // from the Ethernet header on, at most snapLen bytes; of fragments, the first
	Sizes  []int  // of the outer IP packet, or of each of its fragments

	lane        lane
	destination []byte // the outer address
	fragmentOf  string // outer addresses and identification, if this is a fragment
}

// Datagram is one UDP datagram and the hops where it was seen.
type Datagram struct {
	Number int        // counts up through the life of a recorder
	Way    []Sighting // at least one

	key   uint64 // see identify
	class class
}

func (d *Datagram) first() *Sighting { return &d.Way[0] }
func (d *Datagram) last() *Sighting  { return &d.Way[len(d.Way)-1] }

// fromHost reports whether the first sighting is at the sender. It is not if the router segmented a GSO packet.
func (d *Datagram) fromHost() bool { return d.first().Out && d.first().Place != testbed.RouterName }

// arrived reports whether the last sighting is at the receiver's uplink.
func (d *Datagram) arrived() bool { return !d.last().Out && d.last().Place != testbed.RouterName }

const (
	// keepPerClass is how many datagrams of each class the journal keeps.
	keepPerClass = 24
	// lookBack is how many datagrams are searched for the earlier hops of a frame.
	lookBack = 512
	// maxTransit is the longest time between two hops. A router holds a packet for 3 s while it asks for a MAC.
	maxTransit = 5 * time.Second
	// maxFragments bounds Sighting.Sizes.
	maxFragments = 128
)

// journal joins sightings into datagrams, and keeps the latest of each class.
type journal struct {
	datagrams []*Datagram // the oldest first
	count     int
}

// update adds one round's sightings, which are sorted by time. If a lane's capture overflowed, a missing hop does not
// prove loss, so only complete paths are kept.
func (j *journal) update(seen []Sighting, gaps [lanes]bool) {
	for _, s := range seen {
		j.add(s)
	}
	j.datagrams = slices.DeleteFunc(j.datagrams, func(d *Datagram) bool {
		return d.Number == 0 && gaps[d.first().lane] && !(d.fromHost() && d.arrived())
	})
	surplus := map[class]int{}
	for _, d := range j.datagrams {
		surplus[d.class]++
	}
	j.datagrams = slices.DeleteFunc(j.datagrams, func(d *Datagram) bool {
		surplus[d.class]--
		return surplus[d.class] >= keepPerClass
	})
	for _, d := range j.datagrams {
		if d.Number == 0 {
			j.count++
			d.Number = j.count
		}
	}
}

func (j *journal) add(s Sighting) {
	p := Dissect(s.Frame)
	ip, ok := p.ip(false)
	if !ok {
		return
	}
	s.Sizes, s.destination = []int{ip.size}, ip.destination.AsSlice()
	if ip.fragment {
		s.fragmentOf = ip.source.String() + " " + ip.destination.String() + " " + ip.id
	}
	if ip.later {
		j.addFragment(s)
		return
	}
	udp, ok := p.Find(UDP, false)
	if !ok || udp.Problem != "" || !isVXLANPort(p.number(udp, "destination port")) {
		return
	}
	c, chatter := classify(p)
	if chatter {
		return
	}
	key := identify(p, udp)
	if d := j.predecessor(key, &s); d != nil {
		d.Way = append(d.Way, s)
		return
	}
	d := &Datagram{Way: []Sighting{s}, key: key, class: c}
	if s.Out && s.Place == testbed.RouterName { // a switch floods: each copy shares the way into it
		for _, other := range slices.Backward(j.recent()) {
			if other.key == key && len(other.Way) > 2 && other.Way[2].Device != s.Device && s.Time.Sub(other.Way[2].Time) < maxTransit {
				d.Way = append(slices.Clone(other.Way[:2]), s)
				break
			}
		}
	}
	j.datagrams = append(j.datagrams, d)
}

func (j *journal) recent() []*Datagram { return j.datagrams[max(len(j.datagrams)-lookBack, 0):] }

// addFragment counts a later fragment with the first one, which passed the same place before.
func (j *journal) addFragment(s Sighting) {
	for _, d := range slices.Backward(j.recent()) {
		for i := range d.Way {
			if w := &d.Way[i]; w.fragmentOf == s.fragmentOf && w.Place == s.Place && w.Device == s.Device && w.Out == s.Out {
				if len(w.Sizes) < maxFragments {
					w.Sizes = append(w.Sizes, s.Sizes[0])
				}
				return
			}
		}
	}
}

// predecessor returns the datagram whose way s continues, or nil. Several may fit, such as the copies of a flooded frame.
// Then the same outer destination decides. Behind NAT, order decides: the copies of a burst stay in order, and a
// datagram from before the burst was lost.
func (j *journal) predecessor(key uint64, s *Sighting) *Datagram {
	const burst = 100 * time.Millisecond
	var best *Datagram
	sameDestination := func(d *Datagram) bool { return bytes.Equal(d.last().destination, s.destination) }
	for _, d := range slices.Backward(j.recent()) {
		switch {
		case d.key != key || !follows(d.last(), s) || s.Time.Sub(d.last().Time) > maxTransit:
		case best == nil, sameDestination(d) && !sameDestination(best):
			best = d
		case sameDestination(d) == sameDestination(best) && best.last().Time.Sub(d.last().Time) < burst:
			best = d
		}
	}
	return best
}

// follows reports whether b is the next hop after a. The router's links are named after their hosts.
func follows(a, b *Sighting) bool {
	switch {
	case a.Out == b.Out:
		return false
	case b.Out:
		return a.Place == testbed.RouterName && b.Place == testbed.RouterName
	case a.Place == testbed.RouterName:
		return a.Device == b.Place
	case b.Place == testbed.RouterName:
		return b.Device == a.Place
	}
	return a.Place != b.Place // two hosts on one link
}

// identify hashes what no hop changes: the outer identification, and the start of the UDP payload, which is in the first
// fragment. It leaves out what the kernel rewrites when it completes checksums or segments a GSO packet.
func identify(p Packet, udp Header) uint64 {
	const span = 112
	hash, start := fnv.New64a(), udp.Offset+udp.Len
	if ip, ok := p.Find(IPv4, false); ok {
		hash.Write(p.Bytes(ip.Field("identification")))
	}
	for _, h := range p.Headers {
		for _, f := range h.Fields {
			if f.Offset >= start && f.Offset < start+span && f.Name != "checksum" && !strings.Contains(f.Name, "length") {
				hash.Write(window(p.Data, f.Offset, min(f.Len, start+span-f.Offset)))
			}
		}
	}
	return hash.Sum64()
}

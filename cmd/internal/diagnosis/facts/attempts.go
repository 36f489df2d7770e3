package facts

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Watch is what the containers of a host have tried while doctor watched.
type Watch struct {
	Window     time.Duration
	Containers int
	Sampled    bool        `json:",omitempty"` // a container was so busy that only some of its attempts are counted
	Focus      *Focus      `json:",omitempty"` // nil = all containers
	Attempts   []*Attempts `json:",omitempty"`
}

// Failures returns the attempts that have failed. w may be nil.
func (w *Watch) Failures() []*Attempts {
	if w == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(w.Attempts), func(a *Attempts) bool { return !a.Failed() })
}

// Focus is the container that the user asks about.
type Focus struct {
	Name      string
	Namespace uint64 // inode; 0 = it was between two starts
	Addresses []netip.Addr
	Published []Published `json:",omitempty"`
}

// Published is a port of the host that leads to a container.
type Published struct {
	Protocol Protocol
	At       netip.AddrPort // the address is invalid or unspecified for all addresses of the host
	To       uint16         // the container's port
}

// Covers reports whether a packet to an address of the host goes to the published port.
func (p Published) Covers(protocol Protocol, to netip.AddrPort) bool {
	if p.Protocol != protocol || p.At.Port() != to.Port() {
		return false
	}
	bound := p.At.Addr()
	return !bound.IsValid() || bound == to.Addr() || bound.IsUnspecified() && bound.Is4() == to.Addr().Is4()
}

// Protocol is the kind of an attempt.
type Protocol string

// The values of Protocol.
const (
	TCP  Protocol = "tcp"
	UDP  Protocol = "udp"
	DNS  Protocol = "dns"  // a query over UDP
	ICMP Protocol = "icmp" // only for the test of a gateway
)

// Number returns the IP protocol.
func (p Protocol) Number() uint8 {
	switch p {
	case TCP:
		return header.ProtoTCP
	case ICMP:
		return header.ProtoICMP
	}
	return header.ProtoUDP
}

// Outcome is what the client of an attempt gets.
type Outcome string

// The values of Outcome. They are API.
const (
	Answered      Outcome = "answered"
	Refused       Outcome = "refused"
	NoAnswer      Outcome = "no_answer"
	Unroutable    Outcome = "no_route"
	NoSuchName    Outcome = "no_such_name"
	ServerFailure Outcome = "server_failure" // a name server answers SERVFAIL or REFUSED
	Stalled       Outcome = "stalled"        // the connection is open, and its data gets no acknowledgement
)

// Misses returns the outcomes other than Answered, the most explicit first.
func Misses() []Outcome {
	return []Outcome{Unroutable, Refused, NoSuchName, ServerFailure, NoAnswer, Stalled}
}

// Attempts are the connections between one client and one server, or the lookups of one name at one server.
type Attempts struct {
	Namespace uint64 // where they were seen
	Container string `json:",omitempty"` // "" = the host
	Detached  bool   `json:",omitempty"` // the container has no interface but lo
	Changing  bool   `json:",omitempty"` // the container has started during the watch
	Inbound   bool   `json:",omitempty"` // the namespace is the server's
	Protocol  Protocol
	Client    netip.Addr `json:",omitzero"` // invalid if the kernel has chosen none
	Server    netip.AddrPort
	Name      string `json:",omitempty"` // the name that was looked up, or that stands for Server
	Process   string `json:",omitempty"` // of the client, if it is known
	Outcomes  map[Outcome]int
	// Upstreams are the servers behind Docker's name server, if that fails and lists them.
	Upstreams []netip.Addr `json:",omitempty"`

	Test     bool   `json:",omitempty"` // doctor has made them itself
	Replaced bool   `json:",omitempty"` // the client has got through by another address or name server
	Lost     bool   `json:",omitempty"` // a request was seen to be dropped, or a reply to be sent and not to arrive
	Meant    *Meant `json:",omitempty"` // nil unless they go to a port of the host that was meant to lead to a container
	Trace    *Trace `json:",omitempty"` // nil = it was not traced
}

// Meant is a port that a container has asked for, and that does not lead to it as a client needs.
type Meant struct {
	Container string
	Port      Published
}

// Trace is the fate of a test packet between the ends of failing attempts.
type Trace struct {
	End      *overlaydv1.Step // the last step
	Answered bool             `json:",omitempty"`
	Arrived  bool             `json:",omitempty"`
	Located  bool             `json:",omitempty"` // End is where the packet was seen to be lost or refused
	Tunneled bool             `json:",omitempty"` // it has left for another host in a tunnel
	// LeftFor is its destination where it has left the host. NAT or a forwarder in the container may have chosen that.
	LeftFor netip.Addr `json:",omitzero"`
}

// Total returns the number of attempts.
func (a *Attempts) Total() (n int) {
	for _, count := range a.Outcomes {
		n += count
	}
	return n
}

// Unsuccessful returns the number of attempts that were not answered.
func (a *Attempts) Unsuccessful() int { return a.Total() - a.Outcomes[Answered] }

// Worst returns the most frequent outcome other than Answered, or "".
func (a *Attempts) Worst() (worst Outcome) {
	for _, o := range Misses() {
		if a.Outcomes[o] > a.Outcomes[worst] {
			worst = o
		}
	}
	return worst
}

// Silent reports whether all unsuccessful attempts have failed without an error.
func (a *Attempts) Silent() bool { return a.Outcomes[NoAnswer]+a.Outcomes[Stalled] == a.Unsuccessful() }

// Failed reports whether a client has missed something. An error proves that. Silence may be chance, or normal for the protocol, so
// it counts only with further evidence.
func (a *Attempts) Failed() bool {
	missed, t := a.Unsuccessful(), a.Trace
	switch {
	case missed == 0 || a.Replaced:
		return false
	case !a.Silent(), a.Outcomes[Stalled] > 0, t != nil && t.Located:
		return true
	case a.Inbound: // a scanner leaves its handshakes half open, and a server need not answer a datagram
		return a.Lost || a.Protocol == TCP && missed > max(1, a.Outcomes[Answered])
	case a.Protocol == UDP:
		return a.Lost || a.missesDatagrams()
	case t == nil && a.Protocol == DNS && a.Name == "": // only an open socket has suggested the query
		return a.Lost
	case t == nil:
		return missed > 1 || a.Outcomes[Answered] == 0
	}
	return missed > 1 || !t.Answered
}

// missesDatagrams reports whether datagrams without an answer are a failure, although no loss was seen.
func (a *Attempts) missesDatagrams() bool {
	switch t := a.Trace; {
	case t != nil && t.Answered: // the server is one that answers
		return a.Unsuccessful() > 1
	case t != nil && t.Arrived:
		return false
	}
	return a.Outcomes[Answered] == 0 && !isOneWay(a.Server.Port())
}

// isOneWay reports whether a UDP port belongs to a protocol without replies. Beyond the cluster, nothing else tells them from requests
// that are lost.
func isOneWay(port uint16) bool {
	return slices.Contains([]uint16{
		9,         // discard and Wake-on-LAN
		162,       // SNMP traps
		514, 5140, // syslog
		2003, 8089, 8094, 8125, 9125, 25826, // Graphite, InfluxDB, Telegraf, StatsD and collectd
		2000, 5775, 6831, 6832, // X-Ray and Jaeger
		2055, 4739, 6343, // NetFlow, IPFIX and sFlow
		12201,            // GELF
		4789, 6081, 8472, // tunnels, whose replies are flows of their own
	}, port)
}

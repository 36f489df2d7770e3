package gossip

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// Config configures a Gossip. Fields without a default are required.
type Config struct {
	NodeID  string // 16 lower-case hexadecimal digits, unique in the cluster
	Cluster string // ID of the cluster, 16 lower-case hexadecimal digits

	// Bind lists the addresses to listen on, UDP and TCP, at most one of each family. Not used with Transport.
	Bind []netip.AddrPort
	// Advertise is where other nodes reach this one.
	Advertise netip.AddrPort

	// Addresses returns all addresses of a member, the preferred one first, or none for an unknown member. The member
	// is given by ID or, if that is "", by one address. Packets go to all addresses until one answers. nil = every
	// member has only its advertised address. It is called concurrently and must be fast.
	Addresses func(nodeID string, to netip.AddrPort) []netip.AddrPort

	Keys [][]byte // 32 bytes each; the first one encrypts, all decrypt

	// PacketSize returns the largest UDP payload, in bytes, that reaches all members: the lowest path MTU minus 28 for
	// IPv4 or 48 for IPv6. It is called for every packet, so a change takes effect immediately.
	PacketSize func() int

	// Deliver handles a received message and reports whether to forward it. It should return true once for each new,
	// authentic message, because the sender reaches only a few nodes directly. Messages arrive in any order. Only
	// recent duplicates are filtered, so Deliver must be idempotent. It may retain the bytes but not modify them. It is
	// called concurrently.
	Deliver func(message []byte) (spread bool)

	// State returns the digest of this node. It is called often and must be fast.
	State func() Digest

	// Behind reports that another node has a newer state, or a different one with the same index. It is repeated
	// until State changes. Any node can claim that, so the caller must limit how often it reacts. It is called by
	// several goroutines.
	Behind func(nodeID string, theirs Digest)

	// Events reports nodes that come and go, except this one. It is called by one goroutine of Run. If a node changes
	// several times while Events is busy, only its last state is reported.
	Events func(Event)

	// Conflict reports that a node was seen at two addresses: it has moved, or two hosts have its ID. It may be nil,
	// is called often, and must not block.
	Conflict func(nodeID string, known, other netip.Addr)

	// Beacon reports a packet of SendBeacon, also this node's own. Anyone on the link can replay one from another address. It may be
	// nil, and must not block.
	Beacon func(nodeID string, from netip.Addr)

	// Rejoin returns the gossip addresses of all managers. It is called every 10 to 30 s, and managers that are not
	// members are joined. That heals partitions.
	Rejoin func() []netip.AddrPort
	// RejoinAfter returns the delay until the next rejoin attempt. Default: random, 10 to 30 s.
	RejoinAfter func() time.Duration

	Timing Timing
	Log    *slog.Logger // default: discard

	// Transport replaces the sockets on Bind. Close shuts it down.
	Transport memberlist.Transport
	// Tunnel reaches the members whose address is a placeholder. It may be nil.
	Tunnel Tunnel
	// Hubs spares the members behind NAT most of the periodic traffic. It may be nil.
	Hubs Hubs
}

// Timing has the intervals of the protocol, which should be the same on all nodes. Zero values are the defaults.
type Timing struct {
	// Probe is the interval between probes, which go to each node in turn. Default: 1 s.
	Probe time.Duration
	// ProbeTimeout is the wait for an acknowledgement before indirect probes start. Default: 500 ms.
	ProbeTimeout time.Duration
	// Suspicion is the minimum time from suspect to dead, for up to 10 nodes. It grows with the logarithm of the
	// cluster size, and up to twofold without confirmation from other nodes. A three-node cluster expects no
	// confirmation, so the value must cover a stalled host. Default: 10 s.
	Suspicion time.Duration
	// Gossip is the interval between rounds while messages are queued. The first message after an idle period is sent
	// immediately. Default: 100 ms.
	Gossip time.Duration
	// PushPull is the interval between full exchanges of membership and digests with one node. It grows above 32 nodes.
	// Default: 30 s.
	PushPull time.Duration
}

const (
	defaultProbe        = time.Second
	defaultProbeTimeout = 500 * time.Millisecond
	defaultSuspicion    = 10 * time.Second
	defaultGossip       = 100 * time.Millisecond
	defaultPushPull     = 30 * time.Second

	// reclaimAfter is how long a node must have been dead before its ID may appear at another address.
	reclaimAfter = 7 * time.Second
	// streamTimeout bounds dialling, and each step of an exchange over a stream.
	streamTimeout = 5 * time.Second
	// maxSuspicion multiplies the timeout of an unconfirmed suspicion.
	maxSuspicion = 2
)

// ErrConfig is wrapped by every error that New returns for an invalid Config.
var ErrConfig = errors.New("gossip configuration")

// check validates c and fills in defaults.
func (c *Config) check() error {
	if err := cmp.Or(checkID("node", c.NodeID), checkID("cluster", c.Cluster), checkAddress("advertised", c.Advertise)); err != nil {
		return err
	}
	if c.Advertise.Addr().IsUnspecified() || c.Advertise.Addr().IsMulticast() {
		return fmt.Errorf("the advertised address %v is not one that others can reach: give one of this host's addresses", c.Advertise)
	}
	if err := c.checkBind(); err != nil {
		return err
	}
	for name, missing := range map[string]bool{
		"PacketSize": c.PacketSize == nil, "Deliver": c.Deliver == nil, "State": c.State == nil,
		"Behind": c.Behind == nil, "Events": c.Events == nil, "Rejoin": c.Rejoin == nil,
	} {
		if missing {
			return fmt.Errorf("the function %s is missing", name)
		}
	}
	if c.RejoinAfter == nil {
		c.RejoinAfter = rejoinAfter
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c.Timing.check()
}

func (c *Config) checkBind() error {
	if c.Transport != nil {
		return nil
	}
	if len(c.Bind) == 0 {
		return errors.New("no address to listen on")
	}
	var four, six int
	for _, a := range c.Bind {
		if err := checkAddress("listening", a); err != nil {
			return err
		}
		if a.Addr().Is4() {
			four++
		} else {
			six++
		}
	}
	if four > 1 || six > 1 {
		return fmt.Errorf("%d IPv4 and %d IPv6 addresses to listen on, at most one of each is possible: "+
			"the source address would be ambiguous", four, six)
	}
	return nil
}

func (t *Timing) check() error {
	for _, d := range []struct {
		name  string
		value *time.Duration
		byDef time.Duration
	}{
		{"Probe", &t.Probe, defaultProbe}, {"ProbeTimeout", &t.ProbeTimeout, defaultProbeTimeout},
		{"Suspicion", &t.Suspicion, defaultSuspicion}, {"Gossip", &t.Gossip, defaultGossip},
		{"PushPull", &t.PushPull, defaultPushPull},
	} {
		if *d.value < 0 {
			return fmt.Errorf("the interval %s is %v, must be positive", d.name, *d.value)
		}
		*d.value = cmp.Or(*d.value, d.byDef)
	}
	if t.ProbeTimeout >= t.Probe {
		return fmt.Errorf("ProbeTimeout is %v, must be shorter than Probe, %v", t.ProbeTimeout, t.Probe)
	}
	if t.Suspicion < 3*t.Probe {
		return fmt.Errorf("suspicion is %v, must be at least three times Probe, %v: one lost probe would kill a node", t.Suspicion, t.Probe)
	}
	return nil
}

func checkAddress(what string, a netip.AddrPort) error {
	switch {
	case !a.IsValid():
		return fmt.Errorf("the %s address is missing", what)
	case a.Addr().Zone() != "":
		return fmt.Errorf("the %s address %v has a zone: give a global address", what, a)
	case a.Addr().Is4In6():
		return fmt.Errorf("the %s address %v is an IPv4 address in IPv6 form: give it as IPv4", what, a)
	case a.Port() == 0:
		return fmt.Errorf("the %s address %v has port 0: choose a port", what, a)
	}
	return nil
}

func checkID(what, id string) error {
	if _, ok := parseID(id); !ok {
		return fmt.Errorf("the ID of the %s is %q, must be 16 lower-case hexadecimal digits", what, id)
	}
	return nil
}

// parseID turns the text form of an ID into 8 bytes.
func parseID(id string) (b [8]byte, ok bool) {
	if len(id) != 16 || strings.Trim(id, "0123456789abcdef") != "" {
		return b, false
	}
	_, err := hex.Decode(b[:], []byte(id))
	return b, err == nil
}

const (
	keyLen  = 32 // bytes
	maxKeys = 8
)

// checkKeys validates the keys. Its errors never contain a key.
func checkKeys(keys [][]byte) error {
	if len(keys) == 0 || len(keys) > maxKeys {
		return fmt.Errorf("%d gossip keys, must be 1 to %d", len(keys), maxKeys)
	}
	for i, k := range keys {
		if len(k) != keyLen {
			return fmt.Errorf("gossip key %d has %d bytes, must have %d", i, len(k), keyLen)
		}
		for j := range i {
			if bytes.Equal(k, keys[j]) {
				return fmt.Errorf("gossip keys %d and %d are the same", j, i)
			}
		}
	}
	return nil
}

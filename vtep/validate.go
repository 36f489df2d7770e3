package vtep

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/tap"
)

// validate runs the checks that need no access to the host.
func (c *Config) validate() error {
	if c.Underlay.TTL < 1 || c.Underlay.TTL > 255 {
		return &ConfigError{"underlay.ttl", fmt.Errorf("%d is out of range: choose 1 to 255", c.Underlay.TTL)}
	}
	if c.Queues < 0 || c.Queues > 64 {
		return &ConfigError{"queues", fmt.Errorf("%d is out of range: choose 1 to 64, or leave it out", c.Queues)}
	}
	if c.BusyPoll < 0 || c.BusyPoll > 10*time.Millisecond {
		return &ConfigError{"busy_poll", fmt.Errorf("%v is out of range: choose 0 to 10ms", c.BusyPoll)}
	}
	if err := validateAddresses("underlay.addresses", c.Underlay.Addresses); err != nil {
		return err
	}
	names, devices, vnis := map[string]int{}, map[string]int{}, map[addr.VNI]int{}
	for i := range c.Networks {
		n := &c.Networks[i]
		at := fmt.Sprintf("networks[%d].", i)
		err := cmp.Or(unique(at+"name", n.Name, i, names), unique(at+"vni", n.VNI, i, vnis))
		if !n.Sandbox {
			err = cmp.Or(err, unique(at+"device", n.Device, i, devices))
		}
		err = cmp.Or(err, n.validate(at, c.Underlay.Addresses, knownNodes{}))
		if err != nil {
			return err
		}
	}
	return nil
}

// validateAddresses checks the underlay addresses of one host.
func validateAddresses(list string, addresses []netip.Addr) error {
	for i, a := range addresses {
		field := fmt.Sprintf("%s[%d]", list, i)
		if err := unicast(a); err != nil {
			return &ConfigError{field, err}
		}
		if slices.Contains(addresses[:i], a) {
			return &ConfigError{field, fmt.Errorf("%v is listed twice: remove one", a)}
		}
	}
	return nil
}

// unique notes that network i has the value v for a field that no two networks may share.
func unique[T comparable](field string, v T, i int, seen map[T]int) error {
	if other, ok := seen[v]; ok {
		return &ConfigError{field, fmt.Errorf("%v is already used by networks[%d]: choose another", v, other)}
	}
	seen[v] = i
	return nil
}

// validate checks one network in isolation. at is the prefix of its fields in errors. local holds the configured
// underlay addresses, and nodes the configured remote hosts.
func (n *Network) validate(at string, local []netip.Addr, nodes knownNodes) error {
	if _, err := addr.NewVNI(uint64(n.VNI)); err != nil {
		return &ConfigError{at + "vni", err}
	}
	if err := n.validateSandbox(at); err != nil {
		return err
	}
	if err := mtu.CheckMSS(int64(n.MSS), n.MTU); n.MSS != 0 && err != nil {
		return &ConfigError{at + "mss", err}
	}
	if n.FloodRate < 0 {
		return &ConfigError{at + "flood_rate", fmt.Errorf("%d is out of range: choose frames a second, or 0 for the default", n.FloodRate)}
	}
	if n.FloodBurst < 0 {
		err := fmt.Errorf("%d is out of range: choose a number of frames, or 0 for the default", n.FloodBurst)
		return &ConfigError{at + "flood_burst", err}
	}
	if err := validatePeers(at, n.Peers, local, nodes); err != nil {
		return err
	}
	isPeer := make(map[netip.Addr]bool, len(n.Peers))
	for _, p := range n.Peers {
		isPeer[p] = true
	}
	for j, m := range n.Mappings {
		field := func() string { return fmt.Sprintf("%sendpoints[%d]", at, j) }
		if !isPeer[m.VTEP] {
			return &ConfigError{field() + ".vtep", fmt.Errorf("%v is not one of the network's peers: add it there", m.VTEP)}
		}
		if m.MAC.IsMulticast() || m.MAC.IsZero() {
			return &ConfigError{field() + ".mac", fmt.Errorf("%v is not a unicast MAC address", m.MAC)}
		}
	}
	return nil
}

// validateSandbox checks the fields that depend on Sandbox.
func (n *Network) validateSandbox(at string) error {
	if n.Bridge != "" && (n.Sandbox || len(n.Addresses) > 0) {
		return &ConfigError{at + "bridge", errors.New("a TAP with an address or a bridge namespace cannot join a bridge: leave one out")}
	}
	if !n.Sandbox {
		if len(n.Gateways) > 0 {
			return &ConfigError{at + "gateways", errors.New("only a network with a bridge namespace has gateways: leave them out")}
		}
		return nil
	}
	if len(n.Addresses) > 0 {
		return &ConfigError{at + "address", errors.New("a TAP in a bridge namespace has no address: leave it out, or give gateways")}
	}
	return onePerFamily(at+"gateways", n.Gateways)
}

// onePerFamily checks a list that may hold one IPv4 and one IPv6 address.
func onePerFamily(field string, addresses []netip.Addr) error {
	seen := map[mtu.Family]netip.Addr{}
	for i, a := range addresses {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := unicast(a); err != nil {
			return &ConfigError{at, err}
		}
		if a.IsLoopback() || a.IsLinkLocalUnicast() {
			return &ConfigError{at, fmt.Errorf("%v is a loopback or link-local address: choose another", a)}
		}
		if other := seen[mtu.FamilyOf(a)]; other.IsValid() {
			return &ConfigError{at, fmt.Errorf("%v is a second %v address besides %v: give one of each family", a, mtu.FamilyOf(a), other)}
		}
		seen[mtu.FamilyOf(a)] = a
	}
	return nil
}

// setDefaults fills in unset fields.
func (n *Network) setDefaults() {
	if n.Sandbox {
		n.Device, n.FloodRate = cmp.Or(n.Device, sandboxTAP), cmp.Or(n.FloodRate, floodRate)
	}
	n.FloodBurst = cmp.Or(n.FloodBurst, 2*n.FloodRate)
	n.Peers, n.Addresses, n.Gateways = slices.Clone(n.Peers), slices.Clone(n.Addresses), slices.Clone(n.Gateways)
}

func validatePeers(at string, peers, local []netip.Addr, nodes knownNodes) error {
	seen := map[netip.Addr]bool{}
	for j, p := range peers {
		field := fmt.Sprintf("%speers[%d]", at, j)
		if err := unicast(p); err != nil {
			return &ConfigError{field, err}
		}
		meets := func(a netip.Addr) bool {
			return slices.ContainsFunc(local, func(l netip.Addr) bool { return mtu.FamilyOf(l) == mtu.FamilyOf(a) })
		}
		node, isNode := nodes.byName[p]
		switch {
		case seen[p]:
			return &ConfigError{field, fmt.Errorf("%v is listed twice: remove one", p)}
		case isNode && nodes.behindNAT: // its address only names it, and a relay may lead there
		case len(local) > 0 && !addr.IsPlaceholder(p) && !meets(p) && !slices.ContainsFunc(node.Candidates, meets):
			return &ConfigError{field, fmt.Errorf("%v is an %v address, but underlay.addresses has none of that family: "+
				"add one, or remove the peer", p, mtu.FamilyOf(p))}
		case slices.Contains(local, p):
			return &ConfigError{field, fmt.Errorf("%v is this host's own underlay address: list remote hosts only", p)}
		}
		seen[p] = true
	}
	return nil
}

// knownNodes are the remote hosts that SetNode has set.
type knownNodes struct {
	byName    map[netip.Addr]Node
	behindNAT bool // this host is
}

// unicast refuses addresses that no VTEP can have.
func unicast(a netip.Addr) error {
	switch {
	case !a.IsValid():
		return errors.New("the address is missing")
	case a.IsUnspecified(), a.IsMulticast(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return fmt.Errorf("%v is not a unicast address", a)
	case a.Is4In6():
		return fmt.Errorf("%v is an IPv4 address in IPv6 form: write %v", a, a.Unmap())
	case a.Zone() != "":
		return fmt.Errorf("%v is link-local with a zone: use a global address", a)
	}
	return nil
}

const idLetters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"

// checkAttachment validates an attachment and checks it for conflicts within its network.
func (n *network) checkAttachment(a *sandbox.Spec) error {
	if n.sandbox == nil {
		return &ConfigError{"network", errors.New("containers cannot be attached to this network, because its TAP is on the host: " +
			"create a network in the cluster")}
	}
	if a.ID == "" || len(a.ID) > 64 || strings.Trim(a.ID, idLetters) != "" {
		return &ConfigError{"id", fmt.Errorf("%q is not 1 to 64 letters, digits, - or _", a.ID)}
	}
	if a.Interface != "" {
		if err := tap.ValidName(a.Interface); err != nil {
			return &ConfigError{"interface", fmt.Errorf("%q cannot be the name of an interface: %w", a.Interface, err)}
		}
	}
	if err := n.checkMAC(a.MAC); err != nil {
		return err
	}
	if err := checkAddresses(a.Addresses); err != nil {
		return err
	}
	if err := n.checkConflicts(a); err != nil {
		return err
	}
	if err := n.checkPermit(a); err != nil {
		return err
	}
	return checkGateways(a)
}

// checkMAC refuses a MAC address that no endpoint of the network can have.
func (n *network) checkMAC(mac addr.MAC) error {
	if mac.IsMulticast() || mac.IsZero() {
		return &ConfigError{"mac", fmt.Errorf("%v is not a unicast MAC address", mac)}
	}
	if mac == gatewayMAC(n.cfg.VNI) || mac == n.fwd.LocalMAC {
		return &ConfigError{"mac", fmt.Errorf("%v is already used by the network's gateway or TAP: choose another", mac)}
	}
	return nil
}

// checkConflicts refuses an address that is in use on this host, and a second gateway interface.
func (n *network) checkConflicts(a *sandbox.Spec) error {
	if o := n.sandbox.Find(func(o *sandbox.Interface) bool { return o.MAC == a.MAC && o.ID != a.ID }); o != nil {
		return &ConfigError{"mac", fmt.Errorf("%v is already used by endpoint %s: choose another", a.MAC, o.ID)}
	}
	for i, p := range a.Addresses {
		field := fmt.Sprintf("addresses[%d]", i)
		if slices.Contains(n.cfg.Gateways, p.Addr()) {
			return &ConfigError{field, fmt.Errorf("%v is already used by the network's gateway: choose another", p.Addr())}
		}
		same := func(q netip.Prefix) bool { return q.Addr() == p.Addr() }
		owner := n.sandbox.Find(func(o *sandbox.Interface) bool { return slices.ContainsFunc(o.Addresses, same) && o.ID != a.ID })
		if owner != nil {
			return &ConfigError{field, fmt.Errorf("%v is already used by endpoint %s: choose another", p.Addr(), owner.ID)}
		}
	}
	if g := n.sandbox.Gateway(); a.Router && g != nil && g.ID != a.ID {
		err := fmt.Errorf("the host has the gateway interface %s on this network already: detach endpoint %s first", g.Device, g.ID)
		return &ConfigError{"router", err}
	}
	return nil
}

// checkPermit checks the additional source addresses that an attachment may use.
func (n *network) checkPermit(a *sandbox.Spec) error {
	for i, m := range a.Permit.MACs {
		if n.checkMAC(m) != nil || m == a.MAC {
			err := fmt.Errorf("%v is not unicast, or belongs to the gateway, the TAP or this endpoint: choose another", m)
			return &ConfigError{fmt.Sprintf("permit.macs[%d]", i), err}
		}
	}
	for i, p := range a.Permit.Addresses {
		if !p.IsValid() || p != p.Masked() {
			err := fmt.Errorf("%v is not a prefix, or has host bits set: write it like 10.42.0.200/32", p)
			return &ConfigError{fmt.Sprintf("permit.addresses[%d]", i), err}
		}
	}
	return nil
}

// checkGateways checks that each gateway of an attachment is another address in one of its subnets.
func checkGateways(a *sandbox.Spec) error {
	if err := onePerFamily("gateways", a.Gateways); err != nil {
		return err
	}
	for i, g := range a.Gateways {
		field := fmt.Sprintf("gateways[%d]", i)
		if !slices.ContainsFunc(a.Addresses, func(p netip.Prefix) bool { return p.Contains(g) }) {
			return &ConfigError{field, fmt.Errorf("%v is unreachable, because it is in no subnet of the endpoint's addresses", g)}
		}
		if slices.Contains(addressesOf(a.Addresses), g) {
			return &ConfigError{field, fmt.Errorf("%v is an address of the endpoint itself", g)}
		}
	}
	return nil
}

// checkAddresses checks the addresses of an attachment.
func checkAddresses(addresses []netip.Prefix) error {
	for i, p := range addresses {
		err := unicast(p.Addr())
		switch {
		case !p.IsValid():
			err = errors.New("the address is missing, or its prefix length is out of range")
		case err != nil:
		case p.Addr().IsLoopback() || p.Addr().IsLinkLocalUnicast():
			err = fmt.Errorf("%v is a loopback or link-local address: choose another", p.Addr())
		case slices.Contains(addressesOf(addresses[:i]), p.Addr()):
			err = fmt.Errorf("%v is listed twice: remove one", p.Addr())
		}
		if err != nil {
			return &ConfigError{fmt.Sprintf("addresses[%d]", i), err}
		}
	}
	return nil
}

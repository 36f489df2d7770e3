package guard

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Port is the host's end of a container's veth, with the addresses that the container may use.
type Port struct {
	Device    string
	MAC       addr.MAC
	MACs      []addr.MAC // additional source addresses that the port may use
	Addresses []netip.Addr
	Allowed   []netip.Prefix // further addresses that it may use
	// Routes are the subnets of the network, if a router is at the port. A router may forward packets from any source
	// outside these subnets. nil = only the container's own addresses are allowed.
	Routes []netip.Prefix
}

// Count is the drop counter of one reason.
type Count struct {
	Frames uint64
	Bytes  uint64 // without the Ethernet header
}

const (
	family    = nftables.TableFamilyNetdev
	tableName = "overlayd"
	// strangers is the set of source MAC addresses that were recently dropped.
	strangers        = "strangers"
	strangersSize    = 1024
	strangersTimeout = 10 * time.Minute
	// attempts is how often Apply tries. A device that disappears just before the write fails the whole transaction.
	attempts = 3
)

// reasons are the drop reasons of these rules. Each has a counter of its name.
var reasons = [...]forward.DropReason{
	forward.SourceSpoofed, forward.ProtocolRefused, forward.SourceIPSpoofed, forward.ARPSpoofed,
	forward.NDSpoofed, forward.RogueRouter, forward.RogueDHCP,
}

// Keeper maintains the rules of one network namespace. It remembers them, so a change of one port neither reads nor writes
// the rules of the others. Only Apply needs a thread in the namespace. The other methods may run beside it.
type Keeper struct {
	table   *nft.Table
	indexes map[string]int // of the devices at the last Apply
}

// Open returns a Keeper for the network namespace of the calling thread. It holds the namespace until Close.
func Open() (*Keeper, error) {
	t, err := nft.Open(family, tableName)
	if err != nil {
		return nil, err
	}
	return &Keeper{table: t}, nil
}

// Close leaves the rules in place.
func (k *Keeper) Close() error { return k.table.Close() }

// Apply writes the rules for ports, and reports whether the rules of a port have changed. It ignores ports whose
// device does not exist, and removes rules whose device is gone. Devices with rules that are not in ports keep them
// while they exist, so a restarted daemon leaves no gap. On an error nothing has changed.
func (k *Keeper) Apply(ports []Port) (changed bool, err error) {
	for range attempts {
		changed, err = k.apply(ports)
		if !errors.Is(err, unix.ENOENT) {
			break
		}
	}
	return changed, err
}

func (k *Keeper) apply(ports []Port) (changed bool, err error) {
	chains, err := k.table.Chains()
	if err != nil {
		return false, err
	}
	indexes, marks, err := k.currentDevices(chains, ports)
	if err != nil {
		return false, err
	}
	k.indexes = indexes
	// The chains of other ports stay for as long as their devices exist.
	want := &nft.Ruleset{Keep: func(name string) bool {
		device, _ := markedDevice(name)
		return indexes[name] != 0 || marks[device] == name
	}}
	for i := range ports {
		p := &ports[i]
		mark := marks[p.Device]
		upToDate := mark != "" && mark == p.mark()
		if indexes[p.Device] != 0 && !upToDate {
			delete(marks, p.Device)
			want.Chains = append(want.Chains, p.chain(indexes[p.Device]))
		}
	}
	if len(chains)+len(want.Chains) == 0 {
		return false, nil
	}
	for _, r := range reasons {
		want.Counters = append(want.Counters, r.String())
	}
	want.Sets = []nft.Set{{Set: nftables.Set{
		Name: strangers, KeyType: nftables.TypeEtherAddr, Dynamic: true, HasTimeout: true, Timeout: strangersTimeout, Size: strangersSize,
	}}}
	change, err := k.table.Apply(want)
	return change == nft.Written && len(want.Chains) > 0, err
}

// currentDevices returns two maps by device name. indexes covers the devices of all chains and ports, with 0 for one that is gone.
// marks has the marker chains that still describe their device's rules.
func (k *Keeper) currentDevices(chains []string, ports []Port) (indexes map[string]int, marks map[string]string, err error) {
	indexes, marks = make(map[string]int, len(chains)), map[string]string{}
	for _, c := range chains {
		if device, ok := markedDevice(c); ok {
			marks[device] = c
		} else {
			indexes[c] = 0
		}
	}
	for i := range ports {
		indexes[ports[i].Device] = 0
	}
	if err := k.findDevices(indexes); err != nil {
		return nil, nil, err
	}
	for device := range marks {
		was, now := k.indexes[device], indexes[device]
		replaced := was != 0 && was != now
		if now == 0 || replaced {
			delete(marks, device) // the rules were for another device of this name
		}
	}
	return indexes, marks, nil
}

// findDevices sets the index of each device, or 0 if it does not exist. It asks for each one, because a list of all has
// gaps while devices come and go. A known index is confirmed by an ioctl, which costs a hundredth of a netlink request.
func (k *Keeper) findDevices(indexes map[string]int) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("opening a socket to look for devices: %w", err)
	}
	defer unix.Close(fd)
	var known unix.Ifreq
	for name := range indexes {
		known.SetUint32(uint32(k.indexes[name]))
		if unix.IoctlIfreq(fd, unix.SIOCGIFNAME, &known) == nil && known.Name() == name {
			indexes[name] = k.indexes[name]
		} else if l, err := netlink.LinkByName(name); err == nil {
			indexes[name] = l.Attrs().Index
		} else if _, absent := errors.AsType[netlink.LinkNotFoundError](err); !absent {
			return fmt.Errorf("looking for the device %s: %w", name, err)
		}
	}
	return nil
}

// Earlier releases mark the rules of a port with an empty chain, whose name holds their digest. Version 3 has today's
// rules, so an upgrade leaves marked ports alone. Delete mark if you change rules.go.
const markPrefix, markVersion = "rules_", 3

func (p *Port) mark() string {
	sum := sha256.Sum256(fmt.Appendln(nil, markVersion, p.Device, p.MAC, p.MACs, p.Addresses, p.Allowed, p.Routes))
	return fmt.Sprintf("%s%s_%x", markPrefix, p.Device, sum[:8])
}

func markedDevice(chain string) (device string, ok bool) {
	rest, ok := strings.CutPrefix(chain, markPrefix)
	return rest[:max(0, strings.LastIndexByte(rest, '_'))], ok
}

// Counts returns the drops so far by reason. There are none before the first rules.
func (k *Keeper) Counts() (map[forward.DropReason]Count, error) {
	all, err := k.table.Counters()
	if len(all) == 0 || err != nil {
		return nil, err
	}
	out := map[forward.DropReason]Count{}
	for _, r := range reasons {
		out[r] = Count{all[r.String()].Packets, all[r.String()].Bytes}
	}
	return out, nil
}

// Strangers splits the drops under forward.SourceSpoofed by source MAC address. An address is forgotten after ten
// minutes of silence.
func (k *Keeper) Strangers() (map[addr.MAC]Count, error) {
	all, err := k.table.ElementCounters(strangers)
	out := map[addr.MAC]Count{}
	for key, c := range all {
		if len(key) >= len(addr.MAC{}) {
			out[addr.MAC([]byte(key))] = Count{c.Packets, c.Bytes}
		}
	}
	return out, err
}

// Remove deletes all rules and counters, if there are any.
func Remove() error { return nft.Delete(family, tableName) }

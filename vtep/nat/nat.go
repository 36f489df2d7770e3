package nat

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/nft"
)

// DevicePrefix is the name prefix of gateway interfaces. The VNI follows.
const DevicePrefix = "ovh-"

// Network is a network on which the host has a gateway interface.
type Network struct {
	Device     string // the gateway interface
	Subnets    []netip.Prefix
	Host       []netip.Addr // addresses of the gateway interface
	Containers []netip.Addr // addresses of the containers of this host
	Aside      []netip.Addr // subset of Containers whose default route bypasses the gateway interface
	Metadata   bool         // containers may use the metadata service of a cloud
	Published  []Published
}

// Published is a port of the host with a DNAT rule to a container.
type Published struct {
	UDP     bool
	Address netip.Addr // of the host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16
	To      []netip.Addr // of the container, at most one of each family
	ToPort  uint16
	SCTP    bool // in place of TCP
}

// Families selects address families.
type Families struct{ IPv4, IPv6 bool }

// Count is the drop counter of one reason.
type Count struct {
	Frames uint64
	Bytes  uint64 // of IP packets
}

const family, tableName = nftables.TableFamilyINet, "overlayd-nat"

// reasons are the drop reasons of these rules. Each network has a counter for each.
var reasons = [...]forward.DropReason{forward.OtherNetwork, forward.MetadataClosed, forward.NotPublished, forward.LoopbackClosed, forward.ConntrackInvalid}

// named returns the name of a network's chain, set or counter. It has no hyphens, which nft could not parse again.
func named(device, name string) string { return strings.ReplaceAll(device, "-", "_") + "_" + name }

// Keeper maintains the table of one network namespace. It remembers what it wrote, and reads the table only after another
// program has changed it. The zero Keeper is ready for use. Close it afterwards.
type Keeper struct {
	// NoTransit selects the families in which the host forwards for containers only. Apply reads it.
	NoTransit Families
	// Changed, if set before Apply, is called until Close when another program may have changed the table. It must not block.
	Changed func()

	table *nft.Table // nil until the first Apply
}

// Close leaves the table in place.
func (k *Keeper) Close() (err error) {
	if k.table != nil {
		err = k.table.Close()
	}
	*k = Keeper{Changed: k.Changed}
	return err
}

// Interrupted reports whether rules may have been missing since its last call. That is so if the table was new to the
// Keeper, or if another program has changed it.
func (k *Keeper) Interrupted() bool { return k.table != nil && k.table.Reread() }

// Apply writes the rules for networks and reports whether they changed. Without networks it deletes the table. On an
// error nothing has changed.
func (k *Keeper) Apply(networks []Network) (changed bool, err error) {
	if k.table == nil {
		t, err := nft.Open(family, tableName)
		if err != nil {
			return false, err
		}
		if err := t.Watch(k.Changed); err != nil {
			return false, errors.Join(err, t.Close())
		}
		k.table = t
	}
	change, err := k.table.Apply(ruleset(networks, k.NoTransit))
	if errors.Is(err, unix.ENOENT) {
		err = fmt.Errorf("the kernel lacks something that the rules need: load the modules nft_ct, nft_nat, nft_masq and nft_fib_inet: %w", err)
	}
	return change != nft.Unchanged, err
}

// CountsOf returns the drops so far on the networks with these gateway interfaces, with one request. It leaves out those
// that have no rules. Without a table it returns nil.
func CountsOf(devices ...string) (map[string]map[forward.DropReason]Count, error) {
	all, err := nft.With(family, tableName, (*nft.Table).Counters)
	if len(all) == 0 || err != nil {
		return nil, err
	}
	out := map[string]map[forward.DropReason]Count{}
	for _, device := range devices {
		counts := map[forward.DropReason]Count{}
		for _, r := range reasons {
			if c, ok := all[named(device, r.String())]; ok {
				counts[r] = Count{c.Packets, c.Bytes}
			}
		}
		if len(counts) == len(reasons) {
			out[device] = counts
		}
	}
	return out, nil
}

// Remove deletes the table with its counters, if it exists.
func Remove() error { return nft.Delete(family, tableName) }

// Unsupported reports whether an error of Apply means that the kernel has no nftables, or no NAT in it.
func Unsupported(err error) bool { return nft.Unsupported(err) }

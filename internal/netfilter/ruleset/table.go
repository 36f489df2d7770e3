package ruleset

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

// TableName is the name of the table, of the family inet. Every release replaces all of that table when it starts, so a rollback leaves
// no rule behind.
const TableName = "overlayd-nat"

const family = nftables.TableFamilyINet

// formerPart returns the part that replaces a table of be8732c.
func formerPart(table string) (_ part, ok bool) {
	if strings.HasPrefix(table, "overlayd-services-") {
		return servicesPart, true
	}
	text, ok := strings.CutPrefix(table, "overlayd-routed-")
	vni, err := strconv.ParseUint(text, 10, 24)
	return routedPart(uint32(vni)), ok && err == nil
}

// formerTables lists the tables of be8732c that exist.
func formerTables() (names []string, err error) {
	conn, err := nft.Dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	tables, err := conn.List(&nftables.Table{Family: family}, unix.NFT_MSG_GETTABLE, "")
	for _, t := range tables {
		name := t.Get(unix.NFTA_TABLE_NAME).Text()
		if _, ok := formerPart(name); ok {
			names = append(names, name)
		}
	}
	return names, err
}

// Table writes the rules of a Spec in the network namespace of the calling thread. It remembers what it wrote, and reads the kernel's
// table only after another program has changed it. The zero Table is ready for use, by one goroutine at a time. Close it afterwards.
type Table struct {
	// Changed, if set before the first write, is called until Close when another program may have changed the table. It must not block.
	Changed func()

	nft    *nft.Table // nil until the first use
	former []string   // see formerTables
}

func (t *Table) open() error {
	if t.nft != nil {
		return nil
	}
	table, err := nft.Open(family, TableName)
	if err != nil {
		return err
	}
	err = table.Watch(t.Changed)
	if err == nil {
		t.former, err = formerTables()
	}
	if err != nil {
		return errors.Join(err, table.Close())
	}
	t.nft = table
	return nil
}

// Close leaves the rules in place.
func (t *Table) Close() (err error) {
	if t.nft != nil {
		err = t.nft.Close()
	}
	t.nft = nil
	return err
}

// Interrupted reports whether rules may have been missing since its last call. That is so if the table was new to t, or if another
// program has changed it.
func (t *Table) Interrupted() bool {
	if t.nft == nil || !t.nft.Reread() {
		return false
	}
	// A saved ruleset may have brought them back.
	if former, err := formerTables(); err == nil && len(former) > len(t.former) {
		t.former = former
		if t.Changed != nil {
			t.Changed()
		}
	}
	return true
}

// WriteBridged writes the rules of the bridged networks, and leaves all others as they are.
func (t *Table) WriteBridged(s *Spec) (changed bool, err error) {
	include := func(p part) bool { return p == bridgedPart }
	return t.write(s.rules(include), include)
}

// write replaces the parts for which include is true, and their former tables, in one transaction. On an error nothing has changed.
func (t *Table) write(want *nft.Ruleset, include func(part) bool) (changed bool, err error) {
	if err := t.open(); err != nil {
		return false, err
	}
	replaced := func(table string) bool { p, _ := formerPart(table); return include(p) }
	want.Keep = func(name string) bool { return !include(partOf(name)) }
	want.Supersedes = slices.DeleteFunc(slices.Clone(t.former), func(table string) bool { return !replaced(table) })
	change, err := t.nft.Apply(want)
	if errors.Is(err, unix.ENOENT) {
		err = fmt.Errorf("the kernel lacks something that the rules need: "+
			"load the modules nft_ct, nft_nat, nft_masq, nft_hash and nft_fib_inet: %w", err)
	} else if err == nil {
		t.former = slices.DeleteFunc(t.former, replaced)
	}
	return change != nft.Unchanged, err
}

// serviceAddresses returns the keys of the kernel's balance.AddressSets. It ignores errors, which the following write meets too.
func (t *Table) serviceAddresses() []string {
	if t.open() != nil {
		return nil
	}
	keys, _ := t.nft.Keys(balance.AddressSets(string(servicesPart))...)
	return keys
}

// hasBridged is HasBridged without a new connection. It reports true if it cannot tell.
func (t *Table) hasBridged() bool {
	if t.nft == nil {
		return true
	}
	chains, err := t.nft.Chains()
	return err != nil || slices.Contains(chains, forwardChain)
}

// writeSets reports whether it has written these sets, and all else is as write has left it.
func (t *Table) writeSets(sets []nft.Set) bool { return t.nft != nil && t.nft.ApplySets(sets) }

// HasBridged reports whether the kernel has rules for bridged networks.
func HasBridged() (bool, error) {
	chains, err := nft.With(family, TableName, (*nft.Table).Chains)
	return slices.Contains(chains, forwardChain), err
}

// HasServices reports whether the kernel has rules for services.
func HasServices() (bool, error) {
	chains, err := nft.With(family, TableName, (*nft.Table).Chains)
	return slices.ContainsFunc(chains, func(name string) bool { return partOf(name) == servicesPart }), err
}

// Drops holds the drop counters of the table at one time.
type Drops map[string]nft.Count

// ReadDrops reads all counters with one request. Those of a network last as long as its rules.
func ReadDrops() (Drops, error) { return nft.With(family, TableName, (*nft.Table).Counters) }

// OfBridged returns the drops of the network with a gateway interface, by the name of the drop reason.
func (d Drops) OfBridged(device string) map[string]nft.Count {
	return d.of((&Network{Device: device}).name, networkReasons)
}

// OfRouted is OfBridged for a routed network.
func (d Drops) OfRouted(vni uint32) map[string]nft.Count {
	return d.of(routedPart(vni).name, append(slices.Clip(networkReasons), sourceIPSpoofed))
}

// OfHost returns the drops that belong to no network.
func (d Drops) OfHost() map[string]nft.Count {
	out := d.of(func(reason string) string { return reason }, []string{enforce.Counter(policy.Ingress), enforce.Counter(policy.Egress)})
	maps.Copy(out, d.of(clusterPart.name, []string{vxlanPortClosed}))
	maps.Copy(out, d.of(vpnPart.name, []string{vpnLoop}))
	return out
}

// ReadDenials returns what the network policy of Kubernetes has recently denied.
func ReadDenials() ([]enforce.Denial, error) { return nft.With(family, TableName, enforce.Denials) }

func (d Drops) of(name func(string) string, reasons []string) map[string]nft.Count {
	out := map[string]nft.Count{}
	for _, reason := range reasons {
		if c, ok := d[name(reason)]; ok {
			out[reason] = c
		}
	}
	return out
}

package firewall

import (
	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// Attributes of include/uapi/linux/netfilter/nf_tables.h that package unix lacks.
const (
	attrHookDevices  = 4
	attrDevicePrefix = 2
	attrKeyEnd       = 10
)

func (r *Ruleset) readNftables(want func(*Chain) bool) error {
	if r.dump.onlyIptables {
		return r.readFamilies(want, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6)
	}
	arp, _ := baseChains(r.dump, nftables.TableFamilyARP) // a kernel may lack that family
	r.FiltersARP = len(arp) > 0
	return r.readFamilies(want, nftables.TableFamilyINet, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, nftables.TableFamilyNetdev)
}

func (r *Ruleset) readFamilies(want func(*Chain) bool, families ...nftables.TableFamily) error {
	for _, family := range families {
		chains, err := baseChains(r.dump, family)
		if err != nil {
			return err
		}
		for _, c := range chains {
			if !want(c) {
				continue
			}
			r.Chains = append(r.Chains, c)
			if c.Table.sets == nil {
				if err := r.readTable(c.Table); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func baseChains(d *dump, family nftables.TableFamily) (out []*Chain, err error) {
	listed, err := d.list(&nftables.Table{Family: family}, unix.NFT_MSG_GETTABLE, "")
	if len(listed) == 0 {
		return nil, err
	}
	tables := map[string]*Table{}
	for _, a := range listed {
		if name := a.Get(unix.NFTA_TABLE_NAME).Text(); a.Get(unix.NFTA_TABLE_FLAGS).Number()&unix.NFT_TABLE_F_DORMANT == 0 {
			tables[name] = &Table{Family: family, Name: name, chains: map[string][]rule{}}
		}
	}
	listed, err = d.list(&nftables.Table{Family: family}, unix.NFT_MSG_GETCHAIN, "")
	for _, a := range listed {
		t, name, hook := tables[a.Get(unix.NFTA_CHAIN_TABLE).Text()], a.Get(unix.NFTA_CHAIN_NAME).Text(), a.Get(unix.NFTA_CHAIN_HOOK)
		if t == nil {
			continue
		}
		t.chains[name] = nil
		if hook == nil {
			continue
		}
		c := &Chain{
			Table: t, Name: name, Hook: Hook(hook.Get(unix.NFTA_HOOK_HOOKNUM).Number()), NAT: a.Get(unix.NFTA_CHAIN_TYPE).Text() == "nat",
			priority: int32(hook.Get(unix.NFTA_HOOK_PRIORITY).Number()), drops: a.Get(unix.NFTA_CHAIN_POLICY).Number() == codeDrop,
		}
		if family == nftables.TableFamilyNetdev {
			c.Hook += ingress
		}
		c.devices = devicesOf(hook)
		out = append(out, c)
	}
	return out, err
}

// devicesOf returns the devices of an ingress or egress hook.
func devicesOf(hook nft.Attrs) (names []string) {
	for kind, device := range hook.Get(attrHookDevices).All() {
		name := device.Text()
		if kind == attrDevicePrefix {
			name += "*"
		}
		names = append(names, name)
	}
	return names
}

// readTable decodes the rules itself. The library leaves out expressions that it does not know, which changes their meaning.
func (r *Ruleset) readTable(t *Table) error {
	id := &nftables.Table{Family: t.Family, Name: t.Name}
	t.sets = map[string]*set{}
	rules, err := r.dump.list(id, unix.NFT_MSG_GETRULE, "")
	for _, a := range rules {
		var one rule
		if d := a.Get(unix.NFTA_RULE_USERDATA); len(d) > 2 && d[0] == byte(userdata.TypeComment) {
			one.comment = text(d[2:])
		}
		for _, x := range a.Get(unix.NFTA_RULE_EXPRESSIONS).All() {
			one.steps = append(one.steps, r.compile(t, x.Get(unix.NFTA_EXPR_NAME).Text(), x.Get(unix.NFTA_EXPR_DATA)))
		}
		chain := a.Get(unix.NFTA_RULE_CHAIN).Text()
		t.chains[chain] = append(t.chains[chain], one)
	}
	if len(t.sets) == 0 {
		return err
	}
	sets, err := r.dump.list(id, unix.NFT_MSG_GETSET, "")
	for _, a := range sets {
		if name := a.Get(unix.NFTA_SET_NAME).Text(); t.sets[name] != nil {
			s, err := r.readSet(id, name, a)
			if err != nil {
				return err
			}
			t.sets[name] = s
		}
	}
	return err
}

func (r *Ruleset) readSet(table *nftables.Table, name string, a nft.Attrs) (*set, error) {
	// nft states the size of a set that is written into a rule. A firewall has many of those, and they need no test.
	const few = 256
	size := a.Get(unix.NFTA_SET_DESC).Get(unix.NFTA_SET_DESC_SIZE).Number()
	if r.dump.leavesLargeSets && (size == 0 || size > few) {
		large, err := nft.IsLarge(table, name, largeSetBytes)
		if err != nil {
			return nil, err
		}
		if large {
			s := newSet(a, nil)
			s.large = &largeSet{table: table, name: name, answers: map[string]nft.Attrs{}}
			return s, nil
		}
	}
	elements, err := r.dump.list(table, unix.NFT_MSG_GETSETELEM, name)
	return newSet(a, elements), err
}

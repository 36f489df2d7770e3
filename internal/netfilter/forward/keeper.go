package forward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// Keeper maintains the chain in each filter table of iptables. The chain outlives the process.
type Keeper struct {
	Owner Owner
	Root  string // the host's root directory, for a process in a container; "" = that of the process
	// Dir gets an empty file for each table whose policy was DROP before Docker started, so that the next process knows that too.
	// Traffic other than Mesh and Pods needs it.
	Dir string

	dockers map[string]bool // the tables whose policy of DROP may be Docker's, because this process has seen Docker's chains there
	parked  map[string]bool // see snapshot.parked
}

// Result is what Reconcile has done.
type Result struct {
	Changed []string // the tables, by their programs
	// Lapsing is set while the chain accepts traffic that it will not accept after a reboot or a firewall reload.
	Lapsing *Lapse
}

// Lapse says why the Keeper will leave a policy of DROP to the operator.
type Lapse struct {
	Reason string
	Fix    fix.Fix // accepts the traffic without the Keeper
}

// Reconcile brings the chains in line with the traffic. Without traffic it removes them.
func (k *Keeper) Reconcile(ctx context.Context, t Traffic) (res Result, err error) {
	rules, err := firewall.ReadIptables(func(c *firewall.Chain) bool {
		return c.Name == "FORWARD" && c.Table.Name == "filter" && c.Iptables() != ""
	})
	if err != nil {
		return res, fmt.Errorf("read the FORWARD chains of iptables: %w", err)
	}
	first := k.dockers == nil // release be8732c may have left rules
	if first {
		k.dockers, k.parked = map[string]bool{}, map[string]bool{}
	}
	var dropping []string
	var missing error // ErrNoIptables, which is returned only if there is no other error
	for _, c := range rules.Chains {
		name, chains := tableName(c.Table), c.Table.Chains()
		hasDocker := slices.Contains(chains, "DOCKER")
		k.parked[name] = k.parked[name] && c.DropsByPolicy() && hasDocker
		if c.DropsByPolicy() {
			dropping = append(dropping, name)
			err = errors.Join(err, k.notePolicy(name, hasDocker))
		}
		t := t.family(c.Table.Family == nftables.TableFamilyIPv6)
		needed := len(t.Mesh) > 0 || c.DropsByPolicy() && t.mayOverridePolicy(hasDocker)
		switch {
		case needed || slices.Contains(chains, chain):
			failed := k.reconcile(ctx, c, t, &res)
			if !errors.Is(failed, ErrNoIptables) {
				err = errors.Join(err, failed)
			} else if needed {
				missing = failed
			}
		case first:
			_ = k.reconcile(ctx, c, t, &res) // be8732c wrote no rules into a table that iptables cannot list
		}
	}
	return res, cmp.Or(errors.Join(err, k.forgetPolicies(dropping)), missing)
}

// mayOverridePolicy reports whether the chain may have to accept the traffic despite a policy of DROP. For containers other than pods,
// that applies only if Docker may have set the policy.
func (t Traffic) mayOverridePolicy(hasDocker bool) bool {
	return len(t.Pods) > 0 || t.containers() && hasDocker
}

// reconcile updates the filter table of one FORWARD chain, and adds the outcome to res.
func (k *Keeper) reconcile(ctx context.Context, c *firewall.Chain, t Traffic, res *Result) error {
	program, err := findIptables(ctx, k.Root, c.Table)
	if err != nil {
		return err
	}
	s := snapshot{six: c.Table.Family == nftables.TableFamilyIPv6, parked: k.parked[tableName(c.Table)]}
	s.listing, err = program.list(ctx)
	if err != nil {
		return err
	}
	root := hostRoot(k.Root)
	if c.DropsByPolicy() && t.mayOverridePolicy(s.has("DOCKER")) {
		s.configured = configured(root, s.six)
		if k.noted(tableName(c.Table)) {
			s.configured = "the policy was DROP before Docker started"
		}
		if t.Egress || len(t.Routed)+len(t.Pods) > 0 {
			s.devices, err = readDevices()
			if err != nil {
				return err
			}
		}
	}
	p := makePlan(s, t, k.Owner)
	k.parked[tableName(c.Table)] = !t.containers() && s.open()
	if p.lapsing != "" {
		policy := firewall.Rule{Base: c, Chain: c.Name}
		res.Lapsing = cmp.Or(res.Lapsing, &Lapse{Reason: p.lapsing})
		res.Lapsing.Fix = res.Lapsing.Fix.And(fix.At(policy).Allow(root, t.containerRules(uplinks(s.devices))...))
	}
	if len(p.commands) == 0 {
		return nil
	}
	if err := program.commit(ctx, p.commands); err != nil {
		return err
	}
	res.Changed = append(res.Changed, tableName(c.Table))
	return nil
}

// Remove deletes the chains and the rules of release be8732c, of both owners. root is as in Keeper.
func Remove(ctx context.Context, root string) (err error) {
	for _, owner := range []Owner{Daemon, Agent} {
		_, failed := (&Keeper{Owner: owner, Root: root}).Reconcile(ctx, Traffic{})
		err = errors.Join(err, failed)
	}
	return err
}

func hostRoot(root string) fs.FS { return os.DirFS(cmp.Or(root, "/")) }

func tableName(t *firewall.Table) string {
	program := "iptables"
	if t.Family == nftables.TableFamilyIPv6 {
		program = "ip6tables"
	}
	if t.Legacy {
		return program + "-legacy"
	}
	return program + "-nft"
}

const notePrefix = "forward-policy-"

// notePolicy records a policy of DROP that Docker cannot have set, because it creates its chains first. A firewall reload that
// deletes Docker's chains leaves Docker's policy, which does not become the operator's by that.
func (k *Keeper) notePolicy(table string, docker bool) error {
	k.dockers[table] = k.dockers[table] || docker
	if k.dockers[table] || k.Dir == "" || k.noted(table) {
		return nil
	}
	return os.WriteFile(filepath.Join(k.Dir, notePrefix+table), nil, 0o600)
}

func (k *Keeper) noted(table string) bool {
	_, err := os.Stat(filepath.Join(k.Dir, notePrefix+table))
	return k.Dir != "" && err == nil
}

// forgetPolicies forgets all tables but those whose policy is still DROP.
func (k *Keeper) forgetPolicies(dropping []string) (err error) {
	for _, table := range []string{"iptables-nft", "iptables-legacy", "ip6tables-nft", "ip6tables-legacy"} {
		if slices.Contains(dropping, table) {
			continue
		}
		delete(k.dockers, table)
		if k.noted(table) {
			err = errors.Join(err, os.Remove(filepath.Join(k.Dir, notePrefix+table)))
		}
	}
	return err
}

// configured returns how the host's files show that a policy of DROP is the operator's, or "".
func configured(root fs.FS, six bool) string {
	if saved := fix.ReadSaved(root, "filter", six); saved.Has(":FORWARD DROP") && !saved.Has(":DOCKER ") { // a dump has Docker's policy
		return saved.Path + " sets the policy"
	}
	key := "net.ipv4.ip_forward"
	if six {
		key = "net.ipv6.conf.all.forwarding"
	}
	if path, value := fix.ConfiguredSysctl(root, key); value == "1" {
		return path + " turns forwarding on, and Docker then sets no policy"
	}
	return ""
}

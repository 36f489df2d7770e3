package advertise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// resolveEvery is the time between two lookups of the advertised names, and resolveTime limits one.
	resolveEvery, resolveTime = 15 * time.Second, 10 * time.Second
	// maxPerName limits the addresses of a name. One with more leads to a load balancer, and not to a host.
	maxPerName = 4
	// nameRules is the cluster version whose state has the names of nodes.
	nameRules = 8
)

var (
	resolveCheck = &health.Check{
		Level:    slog.LevelWarn,
		Message:  "cannot resolve a name that this host advertises; keeping its last addresses",
		Resolved: "the names that this host advertises resolve again",
	}
	publishCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot tell the managers the DNS name of this host yet"}
)

// Resolver looks up DNS names. *net.Resolver implements it.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Expansion is a list of addresses and names to advertise, with each name replaced by its addresses.
type Expansion struct {
	Addresses []string
	Names     []string     // as in controlplane.Choice
	Resolved  []netip.Addr // as in controlplane.Choice
}

// Expand resolves the names among the elements of advertise.
func Expand(ctx context.Context, r Resolver, advertise []string) (e Expansion, _ error) {
	for _, text := range advertise {
		if _, err := netip.ParseAddr(text); err == nil {
			e.Addresses = append(e.Addresses, text)
			continue
		}
		found, err := lookUp(ctx, r, text)
		if err != nil {
			return e, api.Errorf(api.Invalid, "advertise", "%w: correct the name or its records, or give an IP address", err)
		}
		e.Names = append(e.Names, text)
		for _, a := range found {
			if !slices.Contains(advertise, a.String()) && !slices.Contains(e.Resolved, a) {
				e.Addresses, e.Resolved = append(e.Addresses, a.String()), append(e.Resolved, a)
			}
		}
	}
	return e, nil
}

// lookUp returns the addresses of a name that other hosts can use. They are sorted, because name servers rotate their answers.
func lookUp(ctx context.Context, r Resolver, name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	answers, err := r.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return nil, fmt.Errorf("the name %s cannot be resolved: %w", name, err)
	}
	var found []netip.Addr
	for i := range answers {
		answers[i] = answers[i].Unmap()
		if a := answers[i]; a.IsGlobalUnicast() && usable(a) && !slices.Contains(found, a) {
			found = append(found, a)
		}
	}
	if len(found) == 0 { // Debian's /etc/hosts gives the host's own name a loopback address
		return nil, fmt.Errorf("the name %s resolves to %v on this host, which other hosts cannot reach (see /etc/hosts)", name, answers)
	}
	if len(found) > maxPerName {
		return nil, fmt.Errorf("the name %s has %d addresses, and a host's name may have %d", name, len(found), maxPerName)
	}
	slices.SortFunc(found, netip.Addr.Compare)
	return found, nil
}

// withResolved returns a choice whose names have other addresses now, and whether that is a change.
func withResolved(host Host, c controlplane.Choice, found []netip.Addr) (_ controlplane.Choice, changed bool) {
	stated := slices.DeleteFunc(slices.Clone(c.Stated), func(a netip.Addr) bool { return slices.Contains(c.Resolved, a) })
	var resolved []netip.Addr
	for _, a := range found {
		if !slices.Contains(stated, a) {
			stated, resolved = append(stated, a), append(resolved, a)
		}
	}
	if slices.Equal(resolved, c.Resolved) {
		return c, false
	}
	c.Stated, c.Resolved = stated, resolved
	c.Derived = needsDerived(host, c)
	return c, true
}

// NameUpdate returns the value of UpdateNode.dns_name that gives a node the name of its choice, or nil if there is nothing to change.
// rules is the cluster version. Only a manager's name is worth raising it, because nobody looks for a worker.
func NameUpdate(n *statev1.Node, c controlplane.Choice, rules uint32) *string {
	name := c.Name()
	if n == nil || name == n.DnsName || rules < nameRules && n.Role != statev1.Role_ROLE_MANAGER {
		return nil
	}
	return &name
}

// named is a Membership whose choice can follow DNS.
type named interface {
	Membership
	Self() (node, cluster string)
	SetChoice(controlplane.Choice) error
	Tables() *state.Replica
}

// names keeps the stored choice in step with DNS, and the state in step with the choice's name. Addresses does the rest. The two run
// apart, so that a name server that hangs does not delay a change of the host's own addresses.
type names struct {
	cp       named
	resolver Resolver
	host     Host
	health   *health.Tracker
	log      *slog.Logger
	changed  loop.Signal // the choice has other addresses
}

func (n *names) run(ctx context.Context) {
	for more := true; more; more = loop.Sleep(ctx, resolveEvery) {
		errResolve, errPublish := n.resolve(ctx), n.publish(ctx)
		if ctx.Err() == nil {
			n.report(resolveCheck, errResolve)
			n.report(publishCheck, errPublish)
		}
	}
}

// report logs only the first error of an outage, because the text of a failed lookup has a new port each time.
func (n *names) report(c *health.Check, err error) {
	if err == nil || n.health.Text(c, "") == "" {
		n.health.Set(c, "", err, "retry", resolveEvery)
	}
}

// resolve stores the present addresses of the names. A name that fails keeps all of them as they are.
func (n *names) resolve(ctx context.Context) error {
	asked := n.cp.Choice().Names
	var found []netip.Addr
	for _, name := range asked {
		list, err := lookUp(ctx, n.resolver, name)
		if err != nil {
			return err
		}
		found = append(found, list...)
	}
	was := n.cp.Choice()
	if !slices.Equal(was.Names, asked) { // the operator has chosen anew meanwhile
		return nil
	}
	next, changed := withResolved(n.host, was, found)
	if !changed {
		return nil
	}
	n.log.Info("a name that this host advertises has other addresses", "names", asked, "before", was.Resolved, "addresses", next.Resolved)
	defer n.changed.Notify() // the choice holds even if it cannot be saved
	return n.cp.SetChoice(next)
}

// publish repairs the name in the state, as after a restore or a promotion. It never raises the cluster version, because nobody has
// asked for that.
func (n *names) publish(ctx context.Context) error {
	self, _ := n.cp.Self()
	t := n.cp.Tables()
	if t.Rules() < nameRules {
		return nil
	}
	name := NameUpdate(t.Node(self), n.cp.Choice(), t.Rules())
	if name == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTime)
	defer cancel()
	update := &statev1.UpdateNode{Id: self, DnsName: name}
	_, err := n.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: update}})
	if errors.Is(err, controlplane.ErrNotMember) {
		return nil
	}
	return err
}

package collect

import (
	"context"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// Namespaces returns a snapshot with the host's namespace, those of its containers and of the bridges between them, and their firewalls.
// Its Containers are not inspected. Without root, Inner is empty.
func Namespaces(ctx context.Context, o Options) (*facts.Snapshot, error) {
	host, inner, err := Scan(o)
	if err != nil {
		return nil, err
	}
	s := &facts.Snapshot{Host: *host, Inner: inner}
	s.Containers, _ = o.Engines.List(ctx) // without them, the host names stay
	scan.Name(s.Containers, inner)
	readFirewalls(s.Namespaces())
	return s, nil
}

// Scan returns the namespaces without their firewalls, and without the names that the engines have.
func Scan(o Options) (host *facts.Namespace, inner []*facts.Namespace, err error) {
	return scan.Namespaces(scan.Options{Networks: o.Networks, Endpoints: o.Endpoints})
}

// readEngines sets Snapshot.Containers.
func readEngines(ctx context.Context, o Options, s *facts.Snapshot) {
	var err error
	s.Containers, err = o.Engines.Read(ctx)
	if err != nil {
		s.Skip("Left out: the state of some containers: %v.", err)
	}
}

func readFirewalls(all []*facts.Namespace) {
	for _, n := range all {
		if n.Role != facts.Network {
			_ = scan.Enter(n, func() (err error) { n.Firewall, err = firewall.Read(nil); return err }) // the container has stopped
		}
	}
}

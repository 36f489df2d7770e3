package reconcile

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/balancer"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// planNames gives each endpoint of the engine the names and the health of its container.
func planNames(s *snapshot, c *changes) {
	bySandbox := map[string]inventory.Container{}
	for _, x := range s.host.running {
		if len(x.Networks) > 0 {
			bySandbox[x.Sandbox] = x
		}
	}
	for _, r := range s.host.endpoints {
		e, x := r.stored, bySandbox[r.sandbox]
		if !r.ofDocker() || e == nil {
			continue
		}
		var at inventory.Attachment
		want := proto.CloneOf(e.Container)
		if i := slices.IndexFunc(x.Networks, func(at inventory.Attachment) bool { return slices.Contains(e.Ips, at.IP.String()) }); i >= 0 {
			at = x.Networks[i]
			if !planIdentity(s.host, r, &x, &at, c) {
				continue
			}
			want = describe(&x, at.Services, e.Container)
		} else if !s.host.listed || !r.Handover {
			continue
		} else if want != nil {
			want.Unready = true // it has ended, perhaps in a power cut
		}
		c.unusable = append(c.unusable, at.Unusable...)
		if s.rules < convert.ServiceRules { // starting a container must not finish an upgrade
			at.Aliases, want = slices.DeleteFunc(slices.Clone(at.Aliases), func(name string) bool { return strings.Contains(name, ".") }), e.Container
		}
		if !slices.Equal(at.Aliases, e.Aliases) || !proto.Equal(want, e.Container) {
			c.reports = append(c.reports, report{e.Id, at.Aliases, want})
		}
	}
	for _, e := range s.host.detached { // a restored backup brings ended containers back as replicas
		if e.Container.GetName() != "" {
			c.forget = append(c.forget, e.Id)
		}
	}
}

// planMesh attaches this host to the ingress network while it is in a Swarm that publishes ports, and with it the tasks of
// those services. Docker's own ingress network takes no other driver, and a host cannot get an address on a stack's network.
func planMesh(s *snapshot, c *changes) {
	m, want := s.mesh, map[string]*inventory.Container{} // by the path of the namespace
	for _, x := range m.running {
		if x.Task != "" && m.services[x.Service] && !evicted(s, &x) {
			want[x.Sandbox] = &x
		}
	}
	task := func(x *inventory.Container, stored *statev1.Container) *statev1.Container {
		now := describe(x, nil, stored)
		if now != stored {
			now.Ipv4Only = m.ipv4Only && s.rules >= convert.MeshRules
		}
		return now
	}
	missing := maps.Clone(want)
	for _, r := range m.endpoints {
		if r.Network != m.network.Id || r.Interface != balancer.IngressInterface {
			continue
		}
		delete(missing, r.NetNS)
		switch x := want[r.NetNS]; {
		case x == nil && m.listed:
			c.detach = append(c.detach, r.ID)
		case x == nil, r.stored == nil: // the agent registers it again
		case r.stored.Container == nil:
			c.attach = append(c.attach, attachment{r.ID, r.NetNS, task(x, nil)})
		default:
			if now := task(x, r.stored.Container); !proto.Equal(now, r.stored.Container) {
				c.reports = append(c.reports, report{r.ID, nil, now})
			}
		}
	}
	for _, netns := range slices.Sorted(maps.Keys(missing)) {
		c.attach = append(c.attach, attachment{"", netns, task(want[netns], nil)})
	}
	switch publishes := len(m.services) > 0; {
	case publishes && s.role.LocalNodeState == "": // the engine has not answered yet
	case publishes && s.role.Member():
		c.leaseGateway = !slices.ContainsFunc(m.own, (*statev1.Endpoint).GetHost)
	case len(m.own) == 1 && m.own[0].Host:
		c.forget = append(c.forget, m.own[0].Id)
	}
}

// evicted reports whether a task has lost its endpoint on a network of its Swarm, as on a node that the Swarm has removed.
func evicted(s *snapshot, x *inventory.Container) bool {
	return slices.ContainsFunc(x.Networks, func(at inventory.Attachment) bool {
		n := driver.CreatedFrom(s.networks, at.NetworkID)
		return n != nil && !slices.ContainsFunc(s.mesh.endpoints, func(r localEndpoint) bool {
			return r.Network == n.Id && slices.Contains(r.IPs, at.IP.String())
		})
	})
}

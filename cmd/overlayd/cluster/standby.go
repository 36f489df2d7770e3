package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/vtep"
)

// A runtime publishes the ports of a container, not of an interface: it passes the same ports to each network, in any order. One
// endpoint publishes each port. The others keep it on standby, and take it over when that endpoint goes or its network becomes
// internal. publishForRuntime and dropStandby take Follower.mu; the callers of the rest hold it.

// publishForRuntime gives a new endpoint the ports of its container. It returns those that the endpoint publishes, and those that no
// endpoint of the container can publish so far.
func publishForRuntime(f *Follower, id string, ports []vtep.Published) (own, closed []vtep.Published, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil || !a.there {
		return nil, nil, api.Errorf(api.Refused, "endpoint", "it is not attached on this host")
	}
	a.Standby = slices.Clone(ports)
	c := containerPorts{f, byContainer(f.attached)[a.container()]}
	if err := c.promote(a); err != nil {
		return nil, nil, err
	}
	held := c.held(a)
	closed = slices.DeleteFunc(slices.Clone(a.Standby), func(p vtep.Published) bool { return len(held.overlapping(p)) > 0 })
	return slices.Clone(a.Published), closed, f.save()
}

// standbyWarning says why ports are not published on a network.
func standbyWarning(n *statev1.Network, closed []vtep.Published) string {
	ports := "port " + closed[0].String()
	if len(closed) > 1 {
		ports += fmt.Sprintf(" and %d more", len(closed)-1)
	}
	if !n.WayOut {
		return fmt.Sprintf("network %s is internal: publishing %s waits until the container is on a network that is not", n.Name, ports)
	}
	return fmt.Sprintf("network %s lacks the address family: publishing %s waits until the container is on a network that has it", n.Name, ports)
}

// reconcileStandby publishes the standby ports that no other endpoint of their container serves.
func reconcileStandby(f *Follower) {
	var byPath map[string][]*attachment
	var containers map[containerKey][]*attachment
	moved := false
	for _, a := range f.attached {
		if len(a.Standby) == 0 || !a.there || a.Removing {
			continue
		}
		if n := f.networks[a.Network]; n == nil || n.port.id == "" {
			continue // it is internal, or this host has no gateway interface there yet
		}
		if containers == nil {
			containers, byPath = byContainer(f.attached), map[string][]*attachment{}
			for _, o := range f.attached {
				byPath[o.NetNS] = append(byPath[o.NetNS], o)
			}
		}
		if slices.ContainsFunc(byPath[a.NetNS], func(o *attachment) bool { return o.Boot != a.Boot && !o.Removing }) {
			continue // after a reboot, the container's endpoints are found again one by one
		}
		before, problem := len(a.Standby), ""
		if err := (containerPorts{f, containers[a.container()]}).promote(a); err != nil {
			if problem = err.Error(); problem != a.standbyProblem {
				f.log.Warn("cannot publish the ports of a container on its other network; will retry", "endpoint", cmp.Or(a.Name, a.ID), "error", err)
			}
		}
		a.standbyProblem, moved = problem, moved || len(a.Standby) != before
	}
	if moved {
		f.changed = true
		f.saveChanges()
	}
}

// containerPorts assigns the ports of one container to its endpoints.
type containerPorts struct {
	f   *Follower
	all []*attachment
}

// heldPort is a port and the endpoint that publishes it.
type heldPort struct {
	vtep.Published
	by *attachment
}

// heldPorts is indexed by the port without its address.
type heldPorts map[vtep.Published][]heldPort

func withoutAddress(p vtep.Published) vtep.Published {
	p.Address = netip.Addr{}
	return p
}

// held returns the ports that the container's other endpoints publish.
func (c containerPorts) held(except *attachment) heldPorts {
	out := heldPorts{}
	for _, a := range c.all {
		if a == except || a.Removing {
			continue
		}
		for _, p := range a.Published {
			out[withoutAddress(p)] = append(out[withoutAddress(p)], heldPort{p, a})
		}
	}
	return out
}

// overlapping returns those that are the same mapping as p on at least one address of the host.
func (h heldPorts) overlapping(p vtep.Published) []heldPort {
	return slices.DeleteFunc(slices.Clone(h[withoutAddress(p)]), func(q heldPort) bool {
		a, b := p.Address, q.Address
		return a.IsValid() && b.IsValid() && a != b && (a.Is4() != b.Is4() || !a.IsUnspecified() && !b.IsUnspecified())
	})
}

// families counts the address families on which an endpoint can serve a port.
func (c containerPorts) families(a *attachment, p vtep.Published) (count int) {
	if n := c.f.networks[a.Network]; n == nil || !n.state.GetWayOut() {
		return 0
	}
	for _, text := range a.IPs {
		if ip, err := netip.ParseAddr(text); err == nil && (!p.Address.IsValid() || p.Address.Is4() == ip.Is4()) {
			count++
		}
	}
	return count
}

// promote publishes the standby ports that an endpoint serves on more families than any other does. On an error nothing changes.
func (c containerPorts) promote(a *attachment) error {
	held := c.held(a)
	var take, keep []vtep.Published
	yield := map[*attachment]map[vtep.Published]bool{}
	for _, p := range a.Standby {
		rivals, own := held.overlapping(p), c.families(a, p)
		// A rival that is not attached yet, after a restart of the daemon, is about to be.
		if own == 0 || slices.ContainsFunc(rivals, func(q heldPort) bool { return !q.by.there || c.families(q.by, q.Published) >= own }) {
			keep = append(keep, p)
			continue
		}
		take = append(take, p)
		for _, q := range rivals {
			if yield[q.by] == nil {
				yield[q.by] = map[vtep.Published]bool{}
			}
			yield[q.by][q.Published] = true
		}
	}
	if len(take) == 0 {
		return nil
	}
	var undo []func() error
	var err error
	for other, ports := range yield {
		published, standby := other.Published, other.Standby
		internal := !c.f.networks[other.Network].state.GetWayOut() // then the VTEP takes no list but the empty one
		var stay, leave []vtep.Published
		for _, p := range published {
			if ports[p] || internal {
				leave = append(leave, p)
			} else {
				stay = append(stay, p)
			}
		}
		if err = c.set(other, stay, slices.Concat(standby, leave)); err != nil {
			break
		}
		if !internal {
			undo = append(undo, func() error { return c.set(other, published, standby) })
		}
	}
	if err == nil {
		err = c.set(a, slices.Concat(a.Published, take), keep)
	}
	if err != nil {
		for _, u := range undo {
			err = errors.Join(err, u())
		}
	}
	return err
}

func (c containerPorts) set(a *attachment, published, standby []vtep.Published) error {
	v, able := c.f.vtep.(Outside)
	if !able {
		return errors.New("this host cannot publish ports")
	}
	if err := v.Publish(c.f.networks[a.Network].vtepName, a.key(), published); err != nil {
		return err
	}
	a.Published, a.Standby = published, standby
	return nil
}

// dropStandby makes the endpoints of a container forget the ports that an operator unpublishes on one of them. It returns a
// function that reverts that.
func dropStandby(f *Follower, id string, after []vtep.Published) (undo func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil {
		return func() {}
	}
	gone := heldPorts{}
	stays := make(map[vtep.Published]bool, len(after))
	for _, p := range after {
		stays[p] = true
	}
	for _, p := range a.Published {
		if !stays[p] {
			gone[withoutAddress(p)] = append(gone[withoutAddress(p)], heldPort{p, a})
		}
	}
	had := map[*attachment][]vtep.Published{}
	for _, other := range f.attached {
		if len(other.Standby) > 0 && other.container() == a.container() {
			had[other] = other.Standby
			other.Standby = slices.DeleteFunc(slices.Clone(other.Standby), func(p vtep.Published) bool { return len(gone.overlapping(p)) > 0 })
		}
	}
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		for other, ports := range had {
			other.Standby = ports
		}
	}
}

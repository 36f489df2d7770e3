package forward

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

var (
	dockerBridge = lazyregexp.MustCompile(`^(docker\d+|docker_gwbridge|br-[0-9a-f]{12})$`)
	// innerDevice matches the devices of overlayd, and the host ends of containers' interfaces.
	innerDevice = lazyregexp.MustCompile(`^(ov[hlr]-|overlayd-|veth|lo$)`)
	// plainDevice matches the names that mean themselves in a file for iptables-restore.
	plainDevice = lazyregexp.MustCompile(`^[\w.@][\w.@-]*$`)
)

// device is a network interface of the host.
type device struct {
	name     string
	subnets  []netip.Prefix // of its global addresses
	uplink   bool           // a default route leaves by it
	enclosed bool           // it is a bridge whose ports all lead to containers and VMs
}

// leadsOut reports whether the device leads to other machines.
func (d device) leadsOut() bool {
	return d.uplink || len(d.subnets) > 0 && !d.hostsGuests() && !innerDevice.MatchString(d.name)
}

// hostsGuests reports whether the device is a bridge for the containers or VMs of another program.
func (d device) hostsGuests() bool {
	return !d.uplink && (d.enclosed || dockerBridge.MatchString(d.name))
}

func guestSubnets(all []device) (out []netip.Prefix) {
	for _, d := range all {
		if d.hostsGuests() {
			out = append(out, d.subnets...)
		}
	}
	return out
}

func names(all []device, want func(device) bool) (out []string) {
	for _, d := range all {
		if want(d) {
			out = append(out, d.name)
		}
	}
	slices.Sort(out)
	return out
}

// uplinks returns the devices that a printed fix opens: those of the default routes, or else all that lead out.
func uplinks(all []device) []string {
	if out := names(all, func(d device) bool { return d.uplink }); len(out) > 0 {
		return out
	}
	return names(all, device.leadsOut)
}

func readDevices() ([]device, error) {
	links, err := netdev.List()
	aerr := netdev.ReadAddresses(links)
	routes, rerr := route.Main()
	if err := errors.Join(err, aerr, rerr); err != nil {
		return nil, fmt.Errorf("list the devices that lead out of this host: %w", err)
	}
	uplink := uplinkIndexes(routes)
	open := map[int]bool{} // the bridges with a port that does not lead to a container or a VM
	for _, l := range links {
		if l.Kind != "veth" && l.Kind != "tuntap" {
			open[l.Master] = true
		}
	}
	out := make([]device, len(links))
	for i, l := range links {
		out[i] = device{name: l.Name, uplink: uplink[l.Index], enclosed: l.Kind == "bridge" && !open[l.Index]}
		for _, p := range l.Global {
			out[i].subnets = append(out[i].subnets, p.Masked())
		}
	}
	return out, nil
}

// uplinkIndexes returns the indexes of the devices through which this host reaches the Internet. routes is the main table.
func uplinkIndexes(routes []netlink.Route) map[int]bool {
	uplink := map[int]bool{}
	for _, r := range routes {
		if route.IsDefault(route.Destination(&r)) && r.Type == unix.RTN_UNICAST {
			uplink[r.LinkIndex] = true
			for _, hop := range r.MultiPath {
				uplink[hop.LinkIndex] = true
			}
		}
	}
	for _, far := range []netip.Addr{far4, far6} { // a full tunnel may have its own table
		if r, err := route.Lookup(route.Flow{Dst: far}); err == nil {
			uplink[r.Index] = true
		}
	}
	return uplink
}

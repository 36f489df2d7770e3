//go:build linux

package link

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// routeKey identifies a route of a device.
type routeKey struct {
	dst                  netip.Prefix
	table, priority, tos int
}

// routeSizes holds the mtu and advmss attributes of a route; 0 = unset.
type routeSizes struct{ mtu, advMSS int }

// Lowered records the original mtu and advmss of routes that were lowered to fit their device's MTU. The zero value is
// empty.
type Lowered struct{ routes map[routeKey]lowered }

type lowered struct {
	was routeSizes // original values
	set routeSizes // values set by overlayd
}

// fitRoutes lowers the mtu and advmss of the device's routes to fit an MTU of limit bytes, because TCP uses them
// unchecked. It raises previously lowered routes towards their original values, unless they were modified since. It
// returns the routes that are now lowered.
func fitRoutes(l netlink.Link, limit int, before Lowered) (Lowered, error) {
	now := Lowered{routes: map[routeKey]lowered{}}
	routes, err := routesOf(l, unix.RT_TABLE_UNSPEC)
	if err != nil {
		return now, fmt.Errorf("device %q: list its routes: %w", l.Attrs().Name, err)
	}
	for i := range routes {
		r := &routes[i]
		key, ok := keyOf(r)
		have := routeSizes{r.MTU, r.AdvMSS}
		if !ok || have == (routeSizes{}) {
			continue
		}
		was := have
		if old, ok := before.routes[key]; ok && old.set == have {
			was = old.was
		}
		set := routeSizes{min(was.mtu, limit), min(was.advMSS, int(mtu.MSSOf(mtu.OverlayMTU(limit), mtu.FamilyOf(key.dst.Addr()))))}
		if set != have {
			r.MTU, r.AdvMSS = set.mtu, set.advMSS
			if err := netlink.RouteReplace(r); err != nil {
				return now, fmt.Errorf("device %q: set mtu and advmss of its route to %v to %d and %d: %w",
					l.Attrs().Name, key.dst, set.mtu, set.advMSS, err)
			}
		}
		if set != was {
			now.routes[key] = lowered{was: was, set: set}
		}
	}
	return now, nil
}

func keyOf(r *netlink.Route) (routeKey, bool) {
	key := routeKey{table: r.Table, priority: r.Priority, tos: r.Tos}
	if r.Dst == nil {
		return key, false
	}
	a, ok := netip.AddrFromSlice(r.Dst.IP)
	bits, _ := r.Dst.Mask.Size()
	key.dst = netip.PrefixFrom(a.Unmap(), bits)
	return key, ok && key.dst.IsValid()
}

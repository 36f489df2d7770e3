package testbed

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// Station is a host or container on an overlay network.
type Station struct {
	*Namespace
	Host  *Host
	Addrs []netip.Addr // one for each subnet
	MAC   string       // empty for a host, which uses its overlay device's MAC
}

// Stations returns a network's stations.
func (l *Lab) Stations(network string) []Station {
	endpoints := l.endpoints(network)
	var out []Station
	for _, h := range l.hosts {
		if h.Kind(network) != "" {
			out = append(out, Station{Namespace: &h.Namespace, Host: h, Addrs: h.Overlays(network)})
		}
		for _, e := range endpoints {
			if c := l.Container(e.Container); c.host == h {
				out = append(out, Station{Namespace: &c.Namespace, Host: h, Addrs: e.IPs, MAC: e.MAC})
			}
		}
	}
	return out
}

// In returns the station's address in a subnet.
func (s Station) In(subnet netip.Prefix) netip.Addr {
	return s.Addrs[slices.IndexFunc(s.Addrs, subnet.Contains)]
}

// MTUOn is the MTU of the station's interface on a network.
func (s Station) MTUOn(network string) (int, error) {
	if s.MAC == "" {
		return s.MTU(s.Host.Device(network))
	}
	all, err := nldump.Retry(s.nl.LinkList)
	if err != nil {
		return 0, fmt.Errorf("list the interfaces of %s: %w", s.name, err)
	}
	for _, dev := range all {
		if dev.Attrs().HardwareAddr.String() == s.MAC {
			return dev.Attrs().MTU, nil
		}
	}
	return 0, fmt.Errorf("%s has no interface %s any more", s.name, s.MAC)
}

// Owners maps the MAC addresses on a network to the stations that have them.
func (l *Lab) Owners(network string) (map[string]Station, error) {
	owners := make(map[string]Station)
	for _, s := range l.Stations(network) {
		if s.MAC == "" {
			dev, err := s.nl.LinkByName(s.Host.Device(network))
			if err != nil {
				return nil, fmt.Errorf("look at %s of %s: %w", s.Host.Device(network), s.name, err)
			}
			s.MAC = dev.Attrs().HardwareAddr.String()
		}
		owners[s.MAC] = s
	}
	return owners, nil
}

package uplink

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// addressed is a described host as package advertise sees it.
type addressed struct{ *host }

func (h addressed) HasAddress(a netip.Addr) (string, bool) {
	if d := h.holding(a); d != nil {
		return d.Name, true
	}
	return "", false
}

func (h addressed) SourceTo(to netip.Addr) (netip.Addr, error) {
	if !to.IsValid() {
		to = netip.MustParseAddr(faraway)
	}
	if d, _ := h.towards(netip.Addr{}, to); d != nil {
		for _, p := range d.Addresses {
			if p.Addr().Is4() == to.Is4() {
				return p.Addr(), nil
			}
		}
	}
	return netip.Addr{}, errors.New("no route")
}

func (addressed) RouteWithin(netip.Prefix) string { return "" }

func TestChoose(t *testing.T) {
	onVPN := first(describedHost(vpn), controlplane.Choice{}, addresses("198.51.100.2"), nil)
	for name, c := range map[string]struct {
		host, advertise, remote, underlay string
		before                            *record
		want                              string // addresses and interfaces, or a part of the error
	}{
		"joined through a VPN":        {host: public + vpn, remote: nearby, want: "[198.51.100.2] vpn0"},
		"an IPv6 VPN":                 {host: public + "wg0 wireguard fd00::2/64", remote: "fd00::1", want: "[fd00::2] wg0"},
		"a full tunnel without IPv6":  {host: public + vpn + "128.0.0.0/1 dev vpn0", want: "[198.51.100.2] vpn0"},
		"both families on one NIC":    {host: public + vpn, remote: faraway, want: "[192.0.2.2 2001:db8::2] eth0"},
		"a floating address":          {host: public + vpn, advertise: "203.0.113.7", remote: faraway, want: "[192.0.2.2 2001:db8::2 203.0.113.7] eth0"},
		"two advertised addresses":    {host: public + vpn, advertise: "198.51.100.2 192.0.2.2", want: "[198.51.100.2 192.0.2.2] eth0 vpn0"},
		"an interface":                {host: public + vpn, underlay: "vpn0", want: "[198.51.100.2] vpn0"},
		"a prefix":                    {host: public + vpn, underlay: "2001:db8::/32", want: "[2001:db8::2] eth0"},
		"any":                         {host: public + vpn, remote: nearby, underlay: "any", want: "[198.51.100.2 2001:db8::2] "},
		"a mistyped interface":        {host: public + vpn, underlay: "vnp0", want: "192.0.2.2 on eth0 is outside the allowed underlay (vnp0)"},
		"an address outside the list": {host: public + vpn, advertise: "192.0.2.2", underlay: "vpn0", want: "advertise another address, or add eth0"},
		"auto keeps the record":       {host: public + vpn, before: &onVPN, want: "[198.51.100.2] vpn0"},
		"also while the VPN is down":  {host: public, remote: nearby, before: &onVPN, want: "outside the allowed underlay (vpn0)"},
		"a new address replaces it":   {host: public + vpn, advertise: "192.0.2.2", before: &onVPN, want: "[192.0.2.2] eth0"},
	} {
		req := Request{Advertise: strings.Fields(c.advertise), Remotes: strings.Fields(c.remote), Underlay: strings.Fields(c.underlay)}
		allowed, _ := route.ParseAllowed(req.Underlay)
		h, change := describedHost(c.host), &Change{t: new(Tracker), before: c.before}
		if err := change.choose(h, addressed{h}, req, allowed); err != nil {
			if !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: %v, want %s", name, err, c.want)
			}
			continue
		}
		_, scope := follow(h, change.record, nil, netip.Addr{})
		if got := fmt.Sprint(change.Addresses, " ", strings.Join(scope.Devices(), " ")); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestChooseNamesAVRF(t *testing.T) {
	const inVRF = "red vrf 203.0.113.9/32 noroute; eth1 device master=red 198.51.100.2/24 noroute;"
	for name, c := range map[string]struct{ host, advertise, want string }{
		"an interface in a VRF":     {public + inVRF, "198.51.100.2", "198.51.100.2 on eth1 is in the VRF red"},
		"the VRF's own address":     {public + inVRF, "203.0.113.9", "203.0.113.9 on red is in the VRF red"},
		"no route outside the VRF":  {inVRF, "", "is in the VRF red"},
		"a VRF beside the underlay": {public + inVRF, "", ""},
		"a port of a bridge":        {"br0 bridge; eth1 device master=br0 198.51.100.2/24", "198.51.100.2", ""},
	} {
		h, change := describedHost(c.host), &Change{t: new(Tracker)}
		err := change.choose(h, addressed{h}, Request{Advertise: strings.Fields(c.advertise)}, route.Allowed{})
		got := strings.Join(change.Warnings, "\n")
		if err != nil {
			got = api.Message(err)
		}
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

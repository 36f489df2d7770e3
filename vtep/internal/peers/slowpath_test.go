package peers

import (
	"slices"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

func TestSlowPathOfAPeer(t *testing.T) {
	blue, secret := &network{Network: Network{VNI: 42}}, &network{Network: Network{VNI: 43, Sealed: true}}
	both := map[*network]bool{blue: true, secret: true}
	direct := bypass{direct: &tables.Route{MaxPacket: 65535}}
	ipsec := bypass{reason: slowpath.Reason{ID: slowpath.IPsec}}
	ruleExcept := func(vni uint32) bypass {
		return bypass{direct: direct.direct, reason: slowpath.Reason{ID: slowpath.FirewallRule, Exempt: []uint32{vni}}}
	}
	for name, c := range map[string]struct {
		peer            peer
		sends, receives bool
		want            slowpath.ID
	}{
		"fast":                      {peer{networks: both, bypass: direct}, true, true, slowpath.None},
		"only encrypted networks":   {peer{networks: map[*network]bool{secret: true}, bypass: ipsec}, false, false, slowpath.Encrypted},
		"IPsec":                     {peer{networks: both, bypass: ipsec}, false, false, slowpath.IPsec},
		"outside":                   {peer{networks: both, bypass: direct, outside: true}, false, false, slowpath.OutsideUnderlay},
		"its network is exempt":     {peer{networks: both, bypass: ruleExcept(42)}, true, true, slowpath.None},
		"another network is exempt": {peer{networks: both, bypass: ruleExcept(43)}, true, true, slowpath.FirewallRule},
		"full map":                  {peer{networks: both, bypass: direct}, false, false, slowpath.NoEntry},
		"only outgoing":             {peer{networks: both, bypass: direct}, true, false, slowpath.FirewallAddress},
		"no GSO":                    {peer{networks: both, bypass: bypass{direct: &tables.Route{}}}, true, true, slowpath.NoTunnelOffload},
	} {
		if got := c.peer.slowPath(c.sends, c.receives); got.ID != c.want {
			t.Errorf("%s: %q, want %q", name, got.ID, c.want)
		}
	}
}

func TestReasonOfARuling(t *testing.T) {
	const strict = tables.Leased | tables.Strict
	for name, c := range map[string]struct {
		ruling  ruling
		blocked bool
		want    slowpath.ID
	}{
		"accepts":            {ruling{}, false, slowpath.None},
		"needs a lease":      {ruling{filter: tables.Leased}, false, slowpath.None},
		"drops some network": {ruling{filter: strict, byVNI: true}, false, slowpath.None},
		"drops all":          {ruling{filter: strict}, false, slowpath.FirewallDrop},
		"was seen to drop":   {ruling{filter: tables.Leased}, true, slowpath.FirewallDrop},
	} {
		got := c.ruling.reason(&tables.Route{Exempt: []addr.VNI{42}}, c.blocked)
		if got.ID != c.want || slices.Contains(got.Exempt, 42) != (c.want != slowpath.None) {
			t.Errorf("%s: %+v, want %q", name, got, c.want)
		}
	}
}

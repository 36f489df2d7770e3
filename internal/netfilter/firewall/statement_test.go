package firewall

import "testing"

func TestDiverted(t *testing.T) {
	to := func(address ...byte) step {
		return func(e *evaluation) truth { return e.dnat(natRange{address: address}) }
	}
	var (
		one, other = to(192, 0, 2, 7), to(192, 0, 2, 8)
		maybe      = always(unknown)
		accept     = decide(verdict{code: codeAccept})
		redirect   = target("REDIRECT", nil)
	)
	for name, c := range map[string]struct {
		rules           [][]step
		filter, toLocal bool
		want            int // the number of the rule; 0 = none
	}{
		"DNAT":                             {rules: [][]step{{one}}},
		"REDIRECT of a forwarded packet":   {rules: [][]step{{redirect}}, want: 1},
		"REDIRECT to another local port":   {rules: [][]step{{redirect}}, toLocal: true},
		"REDIRECT that does not match":     {rules: [][]step{{always(no), redirect}}},
		"REDIRECT after an exemption":      {rules: [][]step{{accept}, {redirect}}},
		"DNAT that may not match":          {rules: [][]step{{maybe, one}}, want: 1},
		"DNAT after a possible exemption":  {rules: [][]step{{maybe, accept}, {one}}, want: 1},
		"DNAT of some connections":         {rules: [][]step{{byChance, one}}, want: 1},
		"DNAT to the loopback address":     {rules: [][]step{{to(127, 0, 0, 1)}}, want: 1},
		"a balancer with a last resort":    {rules: [][]step{{maybe, one}, {other}}},
		"a balancer that draws":            {rules: [][]step{{byChance, one}, {byChance, other}}},
		"a possible exemption alone":       {rules: [][]step{{maybe, accept}}},
		"an unknown target in a NAT chain": {rules: [][]step{{target("NETMAP", nil)}}, want: 1},
		"TPROXY":                           {rules: [][]step{{target("TPROXY", nil)}}, filter: true, want: 1},
		"a queue":                          {rules: [][]step{{target("NFQUEUE", nil)}}, filter: true},
	} {
		table := &Table{chains: map[string][]rule{}}
		for _, steps := range c.rules {
			table.chains["c"] = append(table.chains["c"], rule{steps: steps})
		}
		p, got := syn("192.0.2.", 80), 0
		p.ToLocal = c.toLocal
		if r := (&Chain{Table: table, Name: "c", Hook: Prerouting, NAT: !c.filter}).Follow(p); r.Diverted != nil {
			got = r.Diverted.Number
		}
		if got != c.want {
			t.Errorf("%s: diverted by rule %d, want %d", name, got, c.want)
		}
	}
}

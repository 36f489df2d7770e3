package ruleset

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func tableName(table int) string {
	if table == unix.RT_TABLE_MAIN {
		return "main"
	}
	return fmt.Sprint(table)
}

func TestGoldenRoutes(t *testing.T) {
	var b strings.Builder
	all := examples()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		fmt.Fprintf(&b, "# %s\n", name)
		want := all[name].routes()
		for _, r := range want.routes {
			text := map[int]string{unix.RTN_UNREACHABLE: "unreachable %v", unix.RTN_THROW: "throw %v", unix.RTN_UNICAST: "%v via " + r.via.String()}[r.kind]
			fmt.Fprintf(&b, "ip route add "+text+" table %s proto %d metric %d\n", r.dst, tableName(r.table), r.protocol, r.metric)
		}
		for _, r := range want.rules {
			fmt.Fprintf(&b, "ip rule add priority %d ", r.priority)
			if r.mark != 0 {
				fmt.Fprintf(&b, "fwmark %#x ", r.mark)
			}
			if r.suppress != 0 {
				fmt.Fprintf(&b, "suppress_prefixlength %d ", r.suppress)
			}
			fmt.Fprintf(&b, "lookup %s proto %d\n", tableName(r.table), r.protocol)
		}
	}
	if want := golden(t, "routes.txt", b.String()); b.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &b, want)
	}
}

func TestDiffRouting(t *testing.T) {
	want := (&Spec{Cluster: Cluster{Encrypted: nets("10.46.0.0/24")}}).routes()
	closed, main, table := want.routes[0], want.rules[0], want.rules[1]
	oldRoute, oldMain, oldTable := closed, main, table
	oldRoute.protocol, oldMain.protocol, oldTable.protocol = reservedProtocol, reservedProtocol, reservedProtocol
	oldMain.suppress = 1
	gone := closed
	gone.dst = nets("10.47.0.0/24")[0]
	foreign := rule{family: unix.AF_INET, priority: encryptedPriority, protocol: unix.RTPROT_BOOT, table: 101}
	block := examples()["routed"].routes().routes[0]
	for name, c := range map[string]struct {
		have routing
		want routingChange
	}{
		"in line":                         {want, routingChange{}},
		"boot":                            {routing{}, routingChange{replaceRoutes: want.routes, addRules: want.rules}},
		"a removed network":               {routing{[]route{closed, gone}, want.rules}, routingChange{deleteRoutes: []route{gone}}},
		"the last rule is missing":        {routing{want.routes, []rule{main}}, routingChange{addRules: []rule{table}}},
		"the first rule is missing":       {routing{want.routes, []rule{table}}, routingChange{misplacedRules: []rule{table}, addRules: want.rules}},
		"swapped rules":                   {routing{want.routes, []rule{table, main}}, routingChange{misplacedRules: []rule{table}, addRules: []rule{table}}},
		"other owners and other parts":    {routing{[]route{closed, block}, []rule{foreign, main, foreign, table}}, routingChange{}},
		"an upgrade adds before deleting": {routing{[]route{oldRoute}, []rule{oldMain, oldTable}}, routingChange{replaceRoutes: want.routes, addRules: want.rules, deleteRules: []rule{oldTable, oldMain}}},
	} {
		if got := diffRouting(c.have, want, func(p part) bool { return p == clusterPart }); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

// Each object's name tells its part. Otherwise the write of one part would delete the objects of another.
func TestNamesTellTheirPart(t *testing.T) {
	seen := map[part]bool{}
	for _, s := range examples() {
		for _, p := range []part{bridgedPart, servicesPart, clusterPart, underlayPart, uplinksPart, routedPart(4097)} {
			w := s.rules(func(q part) bool { return p == q })
			names := slices.Clone(w.Counters)
			for _, c := range w.Chains {
				names = append(names, c.Name)
			}
			for _, set := range w.Sets {
				names = append(names, set.Name)
			}
			for _, policy := range w.Timeouts {
				names = append(names, policy.Name)
			}
			for _, name := range names {
				if seen[p] = true; partOf(name) != p {
					t.Errorf("%s is in the part %q, and its name says %q", name, p, partOf(name))
				}
			}
		}
	}
	if len(seen) != 6 {
		t.Errorf("the examples have only the parts %v", seen)
	}
}

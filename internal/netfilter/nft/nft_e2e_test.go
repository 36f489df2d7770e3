//go:build linux && e2e

package nft

import (
	"maps"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A chain and a set of another kind are replaced, and the counter keeps its value.
func TestConflictingObjects(t *testing.T) {
	linktest.Enter(t)
	linktest.NFT(t, "table inet ours { counter n { packets 5 bytes 500; }; chain c { counter; }; set s { type ipv6_addr; elements = { ::1 }; }; }")
	table, want := open(t), commented("a")
	want.Chains[0].Chain = BaseChain("c", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	want.Sets = []Set{{Set: nftables.Set{Name: "s", KeyType: nftables.TypeIPAddr}, Elements: map[string]string{"\xc0\x00\x02\x01": ""}}}
	_, err := table.Apply(want)
	linktest.Must(t, err)
	counts, err := table.Counters()
	if text := linktest.NFT(t, "list ruleset"); err != nil || counts["n"] != (Count{5, 500}) || !strings.Contains(text, "hook forward") || !strings.Contains(text, "192.0.2.1") {
		t.Errorf("counted %v, %v, in\n%s", counts, err, text)
	}
}

// A refused transaction changes nothing, and the table works afterwards.
func TestRefused(t *testing.T) {
	linktest.Enter(t)
	table := open(t)
	_, err := table.Apply(commented("a"))
	linktest.Must(t, err)
	before := linktest.NFT(t, "list ruleset")
	want := commented("b")
	want.Chains[0].Rules = func(r *Rules) { r.Add("", Jump("nowhere")); r.Add("", Counter("n")) }
	if _, err := table.Apply(want); err == nil || linktest.NFT(t, "list ruleset") != before {
		t.Fatalf("a bad rule was written: %v", err)
	}
	if change, err := table.Apply(commented("a", "b")); change != Written || err != nil {
		t.Errorf("afterwards: %v, %v", change, err)
	}
}

// Only other sockets' changes of the table are reported, and lost notifications count as such.
func TestWatch(t *testing.T) {
	linktest.Enter(t)
	table := open(t)
	var calls atomic.Int32
	linktest.Must(t, table.Watch(func() { calls.Add(1) }))
	apply := func(after string, wantRead bool, want Change) {
		t.Helper()
		change, err := table.Apply(commented("a"))
		if read := table.Reread(); err != nil || read != wantRead || change != want {
			t.Errorf("after %s: read %v, change %v, %v; want %v, %v", after, read, change, err, wantRead, want)
		}
	}
	apply("nothing", true, Written)
	linktest.NFT(t, "table inet other { chain c { counter; }; }")
	if apply("its own write and that of another table", false, Unchanged); calls.Load() > 0 {
		t.Error("a change was reported")
	}
	linktest.NFT(t, "flush chain inet ours c")
	linktest.Await(t, "report of the flush", func() bool { return calls.Load() > 0 })
	apply("a flush", true, Written)

	table.watcher.mu.Lock() // so that nothing is read meanwhile
	linktest.Must(t, table.watcher.raw.Control(func(fd uintptr) { linktest.Must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 0)) }))
	linktest.NFT(t, strings.Repeat("add rule inet other c counter\n", 200)+"flush chain inet ours c")
	table.watcher.mu.Unlock()
	apply("lost notifications", true, Written)
}

// A policy only lengthens the namespace's timeouts. It follows the sysctls, and otherwise stays, because its flows need it.
func TestTimeouts(t *testing.T) {
	linktest.Enter(t)
	udp := Timeouts{Name: "flows", Protocol: unix.IPPROTO_UDP, AtLeast: policy{expr.CtStateUDPUNREPLIED: 41, expr.CtStateUDPREPLIED: 42}}
	want := &Ruleset{Timeouts: []Timeouts{udp}, Chains: []Chain{{Chain: nftables.Chain{Name: "c"}, Rules: func(r *Rules) { r.Add("", udp.Set()) }}}}
	apply := func(table *Table, want *Ruleset, change Change, p policy) {
		t.Helper()
		got, err := table.Apply(want)
		_, have, readErr := table.conn.objects(table.id)
		if linktest.Must(t, err, readErr); got != change || !maps.Equal(have["flows"], p) {
			t.Errorf("change %v, policy %v; want %v, %v", got, have, change, p)
		}
	}
	table := open(t)
	_, err := table.policies(want.Timeouts) // which loads conntrack and its sysctls
	linktest.Must(t, err)
	linktest.Setting(t, "net/netfilter/nf_conntrack_udp_timeout_stream", "50")
	apply(table, want, Written, policy{0: 41, 1: 50})
	apply(open(t), want, Unchanged, policy{0: 41, 1: 50})
	linktest.Setting(t, "net/netfilter/nf_conntrack_udp_timeout", "55")
	apply(table, want, Written, policy{0: 55, 1: 50})
	apply(table, commented("a"), Written, nil)

	table.noTimeouts = true
	apply(table, want, Written, nil)
	apply(table, want, Unchanged, nil)
}

//go:build linux

package nft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const inet = nftables.TableFamilyINet

func open(t *testing.T) *Table {
	table, err := Open(inet, "ours")
	linktest.Must(t, err)
	t.Cleanup(func() { table.Close() })
	return table
}

// commented is a table with one chain, whose rules have these comments.
func commented(comments ...string) *Ruleset {
	return &Ruleset{Counters: []string{"n"}, Chains: []Chain{{Chain: nftables.Chain{Name: "c"}, Inputs: comments, Rules: func(r *Rules) {
		for _, c := range comments {
			r.Add(c, Counter("n"))
		}
	}}}}
}

// Flush returns although the kernel sends fewer answers than there were messages.
func TestMissingAnswers(t *testing.T) {
	linktest.Enter(t)
	conn := open(t).conn
	linktest.Must(t, conn.socket.SetReadBuffer(1), conn.socket.SetOption(netlink.NoENOBUFS, true), conn.socket.SetDeadline(time.Now().Add(time.Second)))
	for i := range 100 {
		conn.AddTable(&nftables.Table{Family: inet, Name: fmt.Sprint("t", i)})
	}
	if err := conn.Flush(); !errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, unix.ENOBUFS) {
		t.Errorf("got %v, want the deadline", err)
	}
}

func TestDelete(t *testing.T) {
	linktest.Enter(t)
	conn := open(t).conn
	for _, name := range []string{"ours", "theirs"} {
		conn.AddTable(&nftables.Table{Family: inet, Name: name})
	}
	linktest.Must(t, conn.Flush(), Delete(inet, "ours"), Delete(inet, "ours"))
	if tables, err := conn.ListTables(); err != nil || len(tables) != 1 || tables[0].Name != "theirs" {
		t.Errorf("left: %v, %v", tables, err)
	}
}

// Random edits of a chain and a set, with repeated and reordered rules, arrive in the kernel without a read of the table.
func TestRandomEdits(t *testing.T) {
	linktest.Enter(t)
	table, judge, random := open(t), open(t).conn, rand.New(rand.NewPCG(1, 2))
	for round := range 200 {
		var comments, got []string
		set := Set{Set: nftables.Set{Name: "s", KeyType: nftables.TypeInetProto}, Elements: map[string]string{}}
		for range random.IntN(8) {
			c := fmt.Sprint(random.IntN(6))
			comments, set.Elements[c] = append(comments, c), ""
		}
		want := commented(comments...)
		want.Sets = []Set{set}
		_, err := table.Apply(want)
		linktest.Must(t, err)
		rules, err := judge.GetRules(table.id, &nftables.Chain{Name: "c"})
		linktest.Must(t, err)
		for _, r := range rules {
			c, _ := userdata.GetString(r.UserData, userdata.TypeComment)
			got = append(got, c)
		}
		elements, err := judge.GetSetElements(&nftables.Set{Table: table.id, Name: "s"})
		linktest.Must(t, err)
		if !slices.Equal(got, comments) || len(elements) != len(set.Elements) ||
			slices.ContainsFunc(elements, func(e nftables.SetElement) bool { return !slices.Contains(comments, string(e.Key)) }) {
			t.Fatalf("round %d: rules %v and elements %v, want %v", round, got, elements, comments)
		}
		if read := table.Reread(); read != (round == 0) {
			t.Fatalf("round %d: read is %v", round, read)
		}
	}
}

// A chain and a set of another kind are replaced, and the counter keeps its value.
func TestConflictingObjects(t *testing.T) {
	linktest.Enter(t)
	linktest.NFT(t, "table inet ours { counter n { packets 5 bytes 500; }; chain c { counter; }; set s { type ipv6_addr; elements = { ::1 }; }; }")
	table, want := open(t), commented("a")
	want.Chains[0].Chain = BaseChain("c", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	want.Sets = []Set{{nftables.Set{Name: "s", KeyType: nftables.TypeIPAddr}, map[string]string{"\xc0\x00\x02\x01": ""}}}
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

//go:build linux

package nft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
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

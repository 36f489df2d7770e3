//go:build e2e

package hostrules

import (
	"context"
	"io"
	"log/slog"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// What an operator may have added to the table.
const foreign = `table inet overlayd-host {
	chain raw_in { type filter hook prerouting priority raw; udp dport 4789 notrack; }
	chain raw_out { type filter hook output priority raw; udp dport 4789 notrack; }
}`

func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

func ping(t *testing.T) {
	t.Helper()
	linktest.Need(t, "ping")
	if out, err := exec.Command("ping", "-c1", "-W5", "127.0.0.1").CombinedOutput(); err != nil {
		t.Fatalf("ping: %v: %s", err, out)
	}
}

// Adding, replacing and removing parts preserves an operator's rules in the same table.
func TestTable(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	linktest.NFT(t, foreign)
	before := linktest.NFT(t, "list ruleset")
	table := New(quiet())
	linktest.Must(t, table.Set("one", counting("packets")), table.Set("two", counting("packets")))
	ping(t)
	linktest.Must(t, table.Set("one", counting("packets"))) // written anew, and goes on counting
	ping(t)
	one, err := table.Counts("one")
	linktest.Must(t, err)
	if got := one["packets"]; len(one) != 1 || got.Packets != 4 || got.Bytes != 4*84 {
		t.Errorf("counted %v, not 2 requests and 2 answers", one)
	}
	linktest.Must(t, New(quiet()).Remove("one")) // by a process that has not written it
	if now := linktest.NFT(t, "list ruleset"); strings.Contains(now, "one_") || !strings.Contains(now, "chain two_in") || !strings.Contains(now, `counter name "two_packets" comment "all of it"`) {
		t.Errorf("without the part one:\n%s", now)
	}
	linktest.Must(t, table.Set("kept", Part{Stays: true, Chains: counting("x").Chains[1:]}))
	linktest.Must(t, table.Close())
	if now := linktest.NFT(t, "list ruleset"); !strings.Contains(now, "chain kept_more") || strings.Contains(now, "two_") {
		t.Errorf("after Close:\n%s", now)
	}
	linktest.Must(t, table.Remove("kept"))
	if now := linktest.NFT(t, "list ruleset"); now != before {
		t.Errorf("left is\n%s, and there was\n%s", now, before)
	}
	linktest.NFT(t, "delete table inet overlayd-host")
	linktest.Must(t, table.Remove("one"), table.Set("one", counting("packets")), table.Remove("one"))
	if now := linktest.NFT(t, "list ruleset"); now != "" {
		t.Errorf("left is\n%s", now)
	}
}

// What somebody removes is back soon.
func TestRepair(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	table := New(quiet())
	linktest.Must(t, table.Set("one", counting("packets")))
	want := linktest.NFT(t, "list ruleset")
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := table.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	for _, script := range []string{"flush ruleset", "flush table inet overlayd-host", "flush chain inet overlayd-host one_in"} {
		linktest.NFT(t, script)
		linktest.Await(t, "rules again after "+script, func() bool { return linktest.NFT(t, "list ruleset") == want })
	}
	cancel()
	running.Wait()
}

// A part that the kernel refuses leaves the one before.
func TestRefused(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	table := New(quiet())
	linktest.Must(t, table.Set("one", counting("packets")))
	want := linktest.NFT(t, "list ruleset")
	bad := counting("packets")
	bad.Chains[1].Rules = func(w *Writer) { w.Rule("to nowhere", w.Jump("nowhere")) }
	if err := table.Set("one", bad); err == nil {
		t.Error("a jump to a chain that is not there is taken")
	}
	if now := linktest.NFT(t, "list ruleset"); now != want {
		t.Errorf("there is\n%s, not\n%s", now, want)
	}
}

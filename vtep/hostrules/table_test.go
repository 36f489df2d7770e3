package hostrules

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// counting counts ping's requests to the loopback device, in a chain that another one jumps to.
func counting(name string) Part {
	return Part{Chains: []Chain{
		{Name: "in", Type: nftables.ChainTypeFilter, Hook: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter, Rules: func(w *Writer) {
			w.Rule("by the loopback device", Is(expr.MetaKeyIIFNAME, Device("lo")), w.Jump("more"))
		}},
		{Name: "more", Rules: func(w *Writer) { w.Rule("all of it", w.Count(name)) }},
	}}
}

// A part stays as it is while a large table before it changes.
func TestOtherTablesCauseNoRepair(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	conn, err := nftables.New()
	linktest.Must(t, err)
	other := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "other"})
	for i := range 2000 { // the kernel lists them in several parts
		conn.AddChain(&nftables.Chain{Table: other, Name: fmt.Sprint("old", i)})
		if i%50 == 49 {
			linktest.Must(t, conn.Flush())
		}
	}
	var log strings.Builder
	table := New(slog.New(slog.NewTextHandler(&log, nil)))
	linktest.Must(t, table.Set("one", counting("packets")))
	ctx, cancel := context.WithCancel(t.Context())
	var changing sync.WaitGroup
	changing.Go(func() {
		for i := 0; ctx.Err() == nil && i < 2000; i++ {
			conn.AddChain(&nftables.Chain{Table: other, Name: fmt.Sprint("new", i)})
			if err := conn.Flush(); err != nil {
				t.Error(err)
			}
		}
	})
	for range 100 {
		if err := table.repair(); err != nil {
			t.Error(err)
		}
	}
	cancel()
	changing.Wait()
	if log.Len() > 0 {
		t.Errorf("nothing was removed, but the log says:\n%s", &log)
	}
}

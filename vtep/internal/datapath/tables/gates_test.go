package tables

import "testing"

// settle skips its work on an idle host. That must not hide a gate that is closed.
func TestGatesAfterRest(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(all []gate)
		unseen bool
	}{
		"a lost packet":                {change: func(all []gate) { all[1].slow.Add(1) }},
		"a packet that no program saw": {change: func(all []gate) { all[2].done.Add(1) }, unseen: true},
		"both, so the sums agree":      {change: func(all []gate) { all[1].slow.Add(1); all[2].done.Add(1) }, unseen: true},
	} {
		t.Run(name, func(t *testing.T) {
			g := new(gates)
			g.all = make([]gate, gateCount)
			g.all[0].slow.Add(5)
			g.all[0].done.Add(5)
			g.settle()
			if !g.atRest() {
				t.Fatal("open gates without traffic are not at rest")
			}
			tt.change(g.all)
			if got := g.settle(); got != tt.unseen {
				t.Errorf("unseen is %v", got)
			}
			g.settle()
			for i := range g.all {
				if g.all[i].slow.Load() != g.all[i].done.Load() {
					t.Errorf("gate %d is still closed", i)
				}
			}
		})
	}
}

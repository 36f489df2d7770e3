package vtep

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// storeNetworks stores as many descriptors as a dual-stack host does, and returns how many TAPs it has inherited.
func storeNetworks(s *fdstore.Store, b *queueBudget, workers, networks int) (inherited int) {
	put := func(slot fdstore.Slot, n int) bool {
		defer slot.Put(slices.Repeat([]int{0}, n)...)
		return slot.Take(n, nil) != nil
	}
	put(s.Slot("underlay", workers), 2*(workers*lanes+sourcePorts+4))
	for i := range networks {
		key, want := fmt.Sprint(sandboxTAPKey, i), workers*lanes
		if i >= manyQueues {
			want = 1
		}
		if slot := s.Slot(key, workers); put(slot, b.take(key, slot.Len(), want)) {
			inherited++
		}
		put(s.Slot(fmt.Sprint("dns", i)), 2)
	}
	return inherited
}

func TestNetworksFitTheStore(t *testing.T) {
	unit, err := os.ReadFile("../docs/deploy/overlayd.service")
	linktest.Must(t, err)
	capacity, err := strconv.Atoi(string(regexp.MustCompile(`FileDescriptorStoreMax=(\d+)`).FindSubmatch(unit)[1]))
	linktest.Must(t, err)
	for _, c := range []struct {
		name                    string
		unlimited               bool // the first process has no budget, like be8732c
		before, after, networks int
		inherited               int
	}{
		{"restart", false, 8, 8, 200, 200},
		{"restart with more workers", false, 2, 8, 200, 0},
		{"upgrade with room", true, 8, 8, 20, 20},
		{"upgrade with a full store", true, 8, 8, 200, 8 + 1}, // and one TAP with a single queue
	} {
		t.Run(c.name, func(t *testing.T) {
			systemd := fdstoretest.New(t)
			s := systemd.Start(capacity)
			b := newQueueBudget(s)
			if c.unlimited {
				b = newQueueBudget(nil)
			}
			storeNetworks(s, b, c.before, c.networks)
			s = systemd.Start(capacity)
			if got := storeNetworks(s, newQueueBudget(s), c.after, c.networks); got != c.inherited || s.Problems() != nil {
				t.Errorf("inherited %d TAPs, want %d; problems: %v", got, c.inherited, s.Problems())
			}
		})
	}
}

func TestQueueBudgetIsReturned(t *testing.T) {
	b := newQueueBudget(fdstoretest.New(t).Start(wideShare * 128))
	got := []int{b.take("tap1", 0, 64), b.take("tap2", 0, 64), b.take("tap3", 0, 64), b.take("tap2", 0, 64)}
	b.release("tap1")
	if got = append(got, b.take("tap4", 0, 64)); !slices.Equal(got, []int{64, 64, lanes, 64, 64}) {
		t.Errorf("the TAPs have %v queues", got)
	}
}

package keys

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
)

func TestRestart(t *testing.T) {
	for name, c := range map[string]struct {
		stop, removedBefore, removedAfter, noPartner, crash bool
		pause                                               time.Duration
	}{
		"restart": {}, "stop": {stop: true}, "crash of the next process": {crash: true},
		"node removed before": {removedBefore: true}, "node removed after": {removedAfter: true}, "node unknown": {noPartner: true},
		"long pause": {pause: maxPause + time.Second}, "clock set back": {pause: -time.Second},
	} {
		t.Run(name[:min(len(name), 20)], func(t *testing.T) {
			m, old := fdstoretest.New(t), newRing()
			sender, err := seal.NewSealing(key(1), 2)
			if err := errors.Join(err, old.Open(0, old.peer, key(1), old.now.Add(-keyLife)), old.Seal(0, old.peer, key(2), old.now)); err != nil {
				t.Fatal(err)
			}
			waiting, _ := sender.Lane(1).Seal(nil, []byte("waits in a socket"))
			seen, _ := sender.Lane(1).Seal(nil, []byte("seen"))
			open := func(r *ring, datagram []byte) seal.Fault {
				_, fault := new(seal.Opener).Open(r.peers[r.peer].opening[0].Opening, append([]byte(nil), datagram...))
				return fault
			}
			open(old, seen)
			if c.removedBefore {
				old.Forget(old.peer)
			}
			store := m.Start(10)
			if !c.stop {
				store.Restart()
			}
			if err := old.Save(store, old.now); err != nil {
				t.Fatal(err)
			}

			r := newRing()
			r.now = old.now.Add(c.pause)
			store = m.Start(10)
			if c.crash { // even if systemd has missed the removal
				if err := newRing().Load(m.Start(10), r.now); err != nil {
					t.Fatal(err)
				}
			}
			if err := r.Load(store, r.now); (err != nil) != (c.pause != 0 || c.crash) {
				t.Errorf("loading: %v", err)
			}
			if names := m.Names(); len(names) > 0 {
				t.Errorf("the store still has %v", names)
			}
			partners := []netip.Addr{r.peer}
			if c.removedAfter {
				r.Forget(r.peer)
			}
			idOf := func(netip.Addr) (fdb.VTEPID, bool) { return 0, true }
			if c.noPartner {
				r.Restore(nil, idOf)
			}
			r.Restore(partners, idOf)
			if s := r.Status(partners)[0]; !s.Sealed.IsZero() || (s.Opens == 1) != (name == "restart") {
				t.Fatalf("restored: %+v", s)
			}
			if name != "restart" {
				return
			}
			if a, b := open(r, seen), open(r, waiting); a != seal.Replayed || b != seal.Sound {
				t.Errorf("the replayed datagram has fault %d, and the new one %d", a, b)
			}
			if _, left := r.expire(nil, r.now.Add(oldKeyFor)); left {
				t.Error("the restart has made the key younger")
			}
		})
	}
}

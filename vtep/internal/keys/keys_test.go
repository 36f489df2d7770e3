package keys

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// ring is a Ring at one end of a pair, and the receiver's half of what it seals with.
type ring struct {
	*Ring
	now  time.Time
	peer netip.Addr
}

func newRing() *ring {
	r := &ring{now: time.Now(), peer: netip.MustParseAddr("192.0.2.2")}
	t := forward.NewTables()
	t.AddVTEP(r.peer, 1500)
	r.Ring = New(t, 2, slog.New(slog.DiscardHandler))
	return r
}

func key(n byte) seal.Key { return seal.Key{Index: uint32(n), Secret: [seal.SecretLen]byte{n, 1}} }

func (r *ring) wants() bool {
	wanted, _ := r.expire([]netip.Addr{r.peer}, r.now)
	return slices.Equal(wanted, []netip.Addr{r.peer})
}

// use seals a datagram.
func (r *ring) use() {
	l := r.peers[r.peer].sealing.Lane(1)
	l.Seal(nil, []byte("x"))
	l.Account()
}

func TestKeysWanted(t *testing.T) {
	r := newRing()
	give := func(n byte) {
		t.Helper()
		if err := r.Seal(0, r.peer, key(n), r.now); err != nil {
			t.Fatal(err)
		}
		if r.wants() {
			t.Errorf("key %d is new, and another is wanted", n)
		}
	}
	if !r.wants() {
		t.Error("no key is there, and none is wanted")
	}
	give(1)
	r.now = r.now.Add(renewAfter)
	if r.wants() {
		t.Error("another is wanted without traffic")
	}
	r.use()
	for range 2 { // until there is another
		if !r.wants() {
			t.Error("none is wanted after its time, with traffic")
		}
	}
	give(2)
	if err := r.Seal(0, r.peer, key(2), r.now); err == nil {
		t.Error("a key was taken twice")
	}
	r.Unknown(1)
	if r.wants() {
		t.Error("another is wanted because the old one is not known")
	}
	r.Unknown(2)
	if !r.wants() {
		t.Error("none is wanted though the peer does not know it")
	}
	give(3)
	r.now = r.now.Add(keyLife - keySpare)
	if !r.wants() || r.peers[r.peer].sealing == nil {
		t.Error("none is wanted near the end")
	}
	r.now = r.now.Add(keySpare)
	if !r.wants() || r.peers[r.peer].sealing != nil {
		t.Error("the key is used after its end")
	}
	give(4)
	r.Forget(r.peer)
	if !r.wants() || r.peers[r.peer].sealing != nil {
		t.Error("the key is used though it was to be forgotten")
	}
	if err := r.Seal(0, r.peer, key(4), r.now); err == nil {
		t.Error("a key was taken again that had been forgotten")
	}
}

// jumped returns now after a step of the wall clock alone. A time.Time with a monotonic reading keeps the wall seconds
// in its first word, from bit 30 on.
func jumped(t *testing.T, now time.Time, seconds int64) time.Time {
	t.Helper()
	then := now
	*(*uint64)(unsafe.Pointer(&then)) += uint64(seconds) << 30
	if then.Sub(now) != 0 || then.Unix()-now.Unix() != seconds {
		t.Fatal("time.Time is not what it was: write this anew")
	}
	return then
}

// Key age ignores the wall clock. Package revert handles clock jumps.
func TestKeysWhenTheClockJumps(t *testing.T) {
	for _, hours := range []int64{-2, 2} {
		r := newRing()
		if err := errors.Join(r.Seal(0, r.peer, key(1), r.now), r.Open(0, r.peer, key(2), r.now)); err != nil {
			t.Fatal(err)
		}
		r.use()
		r.now = jumped(t, r.now.Add(time.Second), 3600*hours)
		if r.wants() || r.peers[r.peer].sealing == nil || len(r.peers[r.peer].opening) != 1 {
			t.Errorf("%d hours: a key is gone, or to be replaced", hours)
		}
		r.use()
		r.now = r.now.Add(renewAfter)
		if !r.wants() {
			t.Errorf("%d hours: no other key is wanted after its time", hours)
		}
	}
}

func TestOldKeysAreTaken(t *testing.T) {
	r := newRing()
	var with seal.Opener
	send := func(n byte) { // under key n, as its receiver sees it
		t.Helper()
		s, err := seal.NewSealing(key(n), 1)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := s.Lane(0).Seal(nil, []byte("x"))
		for _, o := range r.peers[r.peer].opening {
			if o.Index() == uint32(n) {
				with.Open(o.Opening, b)
			}
		}
	}
	taken := func() (all []uint32) {
		r.expire(nil, r.now)
		for _, o := range r.peers[r.peer].opening {
			all = append(all, o.Index())
		}
		return all
	}
	want := func(when string, indices ...uint32) {
		t.Helper()
		if got := taken(); !slices.Equal(got, indices) {
			t.Errorf("%s: taken are %v, want %v", when, got, indices)
		}
	}
	open := func(n byte) {
		t.Helper()
		if err := r.Open(0, r.peer, key(n), r.now); err != nil {
			t.Fatal(err)
		}
	}
	open(1)
	if err := r.Open(0, r.peer, key(1), r.now); !errors.Is(err, ErrIndex) {
		t.Errorf("a second key of one index: %v", err)
	}
	send(1)
	open(2)
	r.now = r.now.Add(10 * time.Minute)
	want("the new one is not used yet", 1, 2)
	send(2)
	want("it is", 1, 2)
	r.now = r.now.Add(oldKeyFor)
	want("for a while", 2)
	// Answers that are lost do not push out the key that is in use.
	for n := byte(3); n < 3+3*MaxReceiving; n++ {
		open(n)
	}
	if got := taken(); len(got) != MaxReceiving || got[0] != 2 || got[MaxReceiving-1] != 2+3*MaxReceiving {
		t.Errorf("after many that nobody used: %v", got)
	}
	r.now = r.now.Add(keyLife + oldKeyFor)
	want("after an hour")
}

// The control port is cut for ten minutes under traffic. The peer's answers get lost, so it takes keys that nobody uses.
func TestKeysWithoutControlPort(t *testing.T) {
	r := newRing()
	if err := errors.Join(r.Seal(0, r.peer, key(1), r.now), r.Open(0, r.peer, key(1), r.now)); err != nil {
		t.Fatal(err)
	}
	p := r.peers[r.peer]
	for age := checkEvery; age <= 10*time.Minute; age += checkEvery {
		r.use()
		r.now = r.now.Add(checkEvery)
		if r.wants() {
			if err := r.Open(0, r.peer, seal.Key{Index: uint32(age/checkEvery) + 1, Secret: key(2).Secret}, r.now); err != nil {
				t.Fatal(err)
			}
		}
		if p.sealing == nil || p.due != (age >= renewAfter) {
			t.Fatalf("after %v: %+v", age, p)
		}
		datagram, _ := p.sealing.Lane(0).Seal(nil, []byte("x"))
		if _, fault := new(seal.Opener).Open(p.opening[0].Opening, datagram); fault != seal.Sound {
			t.Fatalf("after %v the receiver has lost the key in use", age)
		}
	}
}

// Duplicates cause a new key now and then, and never stop the traffic.
func TestReplaysWithoutRevert(t *testing.T) {
	r := newRing()
	if err := errors.Join(r.Seal(0, r.peer, key(1), r.now), r.Open(0, r.peer, key(2), r.now)); err != nil {
		t.Fatal(err)
	}
	r.use()
	r.use()
	p := r.peers[r.peer]
	r.Replayed(7, 100) // another key
	r.Replayed(1, 1)
	r.Replayed(1, 2)
	if r.wants() {
		t.Error("a young key is replaced")
	}
	r.now = r.now.Add(renewReplayedAfter)
	if !r.wants() || p.sealing == nil || len(p.opening) != 1 {
		t.Errorf("want a request for a new key while the old ones stay: %+v", p)
	}
	r.Replayed(1, 3)
	if p.sealing != nil || len(p.opening) != 0 {
		t.Errorf("keys stay although the peer has seen more than was sent: %+v", p)
	}
}

// A key that the receiver does not know ends even if no other can be had: after a revert its nonces would repeat.
func TestUnknownKeyEnds(t *testing.T) {
	r := newRing()
	if err := r.Seal(0, r.peer, key(1), r.now); err != nil {
		t.Fatal(err)
	}
	r.Unknown(1)
	if !r.wants() {
		t.Error("no other key is wanted")
	}
	r.now = r.now.Add(unknownKeyFor)
	if !r.wants() || r.peers[r.peer].sealing != nil {
		t.Error("the key is still in use")
	}
}

// A key that moves must stay the same object, because a new one would repeat its nonces and accept replays.
func TestKeysMove(t *testing.T) {
	r := newRing()
	from, to := r.peer, r.peer.Next()
	const fromID, toID = 0, 1
	r.tables.AddVTEP(to, 1500)
	err := errors.Join(r.Seal(fromID, from, key(1), r.now), r.Open(fromID, from, key(2), r.now), r.Open(toID, to, key(3), r.now))
	if err != nil {
		t.Fatal(err)
	}
	sealing, opening := r.peers[from].sealing, r.peers[from].opening[0]
	r.Move(from, toID, to)
	if p := r.peers[to]; p.vtep != toID || p.sealing != sealing || !slices.Equal(p.opening, []*openingKey{opening}) {
		t.Errorf("the new name has %+v", p)
	}
	if got := r.Status([]netip.Addr{from})[0]; got != (Status{Peer: from}) {
		t.Errorf("the former name has %+v", got)
	}
	if err := r.Open(toID, to, key(2), r.now); !errors.Is(err, ErrIndex) {
		t.Errorf("the moved key is not installed: %v", err)
	}
	if err := r.Open(toID, to, key(3), r.now); err != nil {
		t.Errorf("the key of the name's former owner is still installed: %v", err)
	}
}

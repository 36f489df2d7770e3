package seal

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

var testKey = Key{Index: 0x01020304, Secret: [SecretLen]byte{5: 6}}

func pair(t testing.TB, lanes int) (*Sealing, *Opening) {
	t.Helper()
	s, err := NewSealing(testKey, lanes)
	if err != nil {
		t.Fatal(err)
	}
	o, err := NewOpening(testKey)
	if err != nil {
		t.Fatal(err)
	}
	return s, o
}

func mustSeal(t testing.TB, l *Lane, text string) []byte {
	t.Helper()
	b, ok := l.Seal(nil, []byte(text))
	if !ok {
		t.Fatal("the key is used up")
	}
	return b
}

func TestCheck(t *testing.T) {
	if err := Check(); err != nil {
		t.Error(err)
	}
}

func TestDerive(t *testing.T) {
	a, b := bytes.Repeat([]byte{1}, RandomLen), bytes.Repeat([]byte{2}, RandomLen)
	seen := map[Key]string{}
	for name, f := range map[string]func() (Key, error){
		"plain":           func() (Key, error) { return Derive(1, a, b, "x", "y") },
		"other index":     func() (Key, error) { return Derive(2, a, b, "x", "y") },
		"sides exchanged": func() (Key, error) { return Derive(1, b, a, "x", "y") },
		"other direction": func() (Key, error) { return Derive(1, a, b, "y", "x") },
		"names shifted":   func() (Key, error) { return Derive(1, a, b, "xy", "") },
	} {
		k, err := f()
		if err != nil {
			t.Fatal(err)
		}
		k.Index = 0
		if other, ok := seen[k]; ok {
			t.Errorf("%s: the same secret as %s", name, other)
		}
		seen[k] = name
	}
	if _, err := Derive(1, a[:31], b, "x", "y"); err == nil {
		t.Error("31 random bytes were enough")
	}
	if s := fmt.Sprintf("%v %+v %#v", testKey, testKey, testKey); strings.Contains(s, "6") {
		t.Errorf("a key prints as %s", s)
	}
}

// No two datagrams have the same key, lane and number, whatever order workers seal in.
func TestNumbersDiffer(t *testing.T) {
	s, _ := pair(t, 4)
	seen := map[string]bool{}
	for range 2000 {
		b := mustSeal(t, s.Lane(rand.IntN(4)), "x")
		if h := string(b[:HeaderLen]); seen[h] {
			t.Fatalf("header %x twice", h)
		} else {
			seen[h] = true
		}
	}
}

func TestKeyEnds(t *testing.T) {
	s, o := pair(t, 2)
	l := s.Lane(1)
	l.next = l.end - 1
	last := mustSeal(t, l, "last")
	var with Opener
	if _, fault := with.Open(o, last); fault != Sound {
		t.Errorf("the last datagram of a lane: fault %d", fault)
	}
	for range 3 {
		if b, ok := l.Seal([]byte("kept"), []byte("more")); ok || string(b) != "kept" {
			t.Fatal("a lane went on after its last number")
		}
	}
	l = s.Lane(0)
	l.bytes = MaxBytes - 1
	mustSeal(t, l, "one more")
	if _, ok := l.Seal(nil, nil); ok {
		t.Error("a lane went on after its last byte")
	}
	l.Account()
	if s.Bytes() < MaxBytes {
		t.Errorf("%d bytes are accounted for", s.Bytes())
	}
}

// Any bit flip, truncation or extension is detected.
func TestForged(t *testing.T) {
	s, o := pair(t, 2)
	var with Opener
	whole := mustSeal(t, s.Lane(0), "a frame of a station")
	for bit := range 8 * len(whole) {
		b := bytes.Clone(whole)
		b[bit/8] ^= 1 << (bit % 8)
		if text, fault := with.Open(o, b); fault != Forged || text != nil {
			t.Errorf("bit %d of byte %d changed: fault %d", bit%8, bit/8, fault)
		}
	}
	for n := range whole {
		if _, fault := with.Open(o, bytes.Clone(whole[:n])); fault != Forged {
			t.Errorf("the first %d bytes: fault %d", n, fault)
		}
	}
	if _, fault := with.Open(o, append(bytes.Clone(whole), 0)); fault != Forged {
		t.Errorf("a byte more: fault %d", fault)
	}
	for i := range o.windows {
		if o.windows[i].Load() != nil {
			t.Errorf("forgeries made a window for lane %d", i)
		}
	}
	if o.Used() {
		t.Error("forgeries count as use of the key")
	}
	other, err := NewOpening(Key{Index: testKey.Index, Secret: [SecretLen]byte{9}})
	if err != nil {
		t.Fatal(err)
	}
	if _, fault := with.Open(other, bytes.Clone(whole)); fault != Forged {
		t.Errorf("under another secret: fault %d", fault)
	}
	if _, fault := with.Open(o, whole); fault != Sound || !o.Used() {
		t.Errorf("whole: fault %d", fault)
	}
}

func TestReplay(t *testing.T) {
	s, o := pair(t, 1)
	var with Opener
	open := func(b []byte) Fault {
		_, fault := with.Open(o, bytes.Clone(b))
		return fault
	}
	const (
		n    = 3 * words * perWord
		late = n - 1 - Window // as late as may be
		lost = late - perWord // and later
	)
	all := make([][]byte, n)
	for i := range all {
		all[i] = mustSeal(t, s.Lane(0), "x")
		if i == late || i == lost {
			continue
		}
		if open(all[i]) != Sound || open(all[i]) != Replayed {
			t.Fatalf("datagram %d, at once: taken twice, or never", i)
		}
	}
	if open(all[late]) != Sound || open(all[late]) != Replayed {
		t.Error("at the edge of the window: taken twice, or never")
	}
	if open(all[lost]) != Replayed {
		t.Error("behind the window: taken")
	}
	for i := range all {
		if open(all[i]) != Replayed {
			t.Fatalf("datagram %d, once more at the end: taken", i)
		}
	}
}

// Datagrams that are overtaken by ten thousand others are all taken.
func TestReordered(t *testing.T) {
	s, o := pair(t, 1)
	var with Opener
	all := make([][]byte, 10000)
	for range 5 {
		for i := range all {
			all[i] = mustSeal(t, s.Lane(0), "x")
		}
		rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		for _, b := range all {
			if _, fault := with.Open(o, b); fault != Sound {
				t.Fatalf("fault %d", fault)
			}
		}
	}
}

// If several sockets receive the same datagram concurrently, exactly one accepts it.
func TestReplayToSeveral(t *testing.T) {
	s, o := pair(t, 1)
	const n, readers = 20000, 4
	all := make([][]byte, n)
	for i := range all {
		all[i] = mustSeal(t, s.Lane(0), "x")
	}
	var taken [n]atomic.Int32
	var wg sync.WaitGroup
	for range readers {
		wg.Go(func() {
			var with Opener
			for i, b := range all {
				if _, fault := with.Open(o, bytes.Clone(b)); fault == Sound {
					taken[i].Add(1)
				}
			}
		})
	}
	wg.Wait()
	for i := range taken {
		if n := taken[i].Load(); n > 1 {
			t.Fatalf("datagram %d was taken %d times", i, n)
		}
	}
}

func TestAllocations(t *testing.T) {
	s, o := pair(t, 1)
	var with Opener
	text, out := make([]byte, 1472), make([]byte, 0, 1600)
	if n := testing.AllocsPerRun(1000, func() {
		b, ok := s.Lane(0).Seal(out, text)
		if _, fault := with.Open(o, b); !ok || fault != Sound {
			t.Fatal(fault)
		}
	}); n != 0 {
		t.Errorf("%v allocations a datagram", n)
	}
}

func FuzzOpen(f *testing.F) {
	s, _ := pair(f, 2)
	whole := mustSeal(f, s.Lane(1), "a frame of a station")
	f.Add(whole)
	f.Add(whole[:Overhead])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, in []byte) {
		_, o := pair(t, 1)
		var with Opener
		b := bytes.Clone(in)
		text, fault := with.Open(o, b)
		if (fault == Sound) != bytes.Equal(in, whole) || fault != Sound && text != nil {
			t.Fatalf("fault %d, text %q", fault, text)
		}
	})
}

func BenchmarkSeal(b *testing.B) {
	for _, size := range []int{64, 1472} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			s, _ := pair(b, 1)
			text, out := make([]byte, size), make([]byte, 0, size+Overhead)
			b.SetBytes(int64(size))
			for b.Loop() {
				s.Lane(0).Seal(out, text)
			}
		})
	}
}

func BenchmarkOpen(b *testing.B) {
	for _, size := range []int{64, 1472} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			s, o := pair(b, 1)
			var with Opener
			text := make([]byte, size)
			const n = 1024
			all := make([]byte, 0, n*(size+Overhead))
			b.SetBytes(int64(size))
			for i := 0; b.Loop(); i++ {
				at := i % n * (size + Overhead)
				if at == 0 {
					b.StopTimer()
					all = all[:0]
					for range n {
						all, _ = s.Lane(0).Seal(all, text)
					}
					b.StartTimer()
				}
				if _, fault := with.Open(o, all[at:at+size+Overhead]); fault != Sound {
					b.Fatal(fault)
				}
			}
		})
	}
}

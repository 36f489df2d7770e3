package seal

import "testing"

// Seen never exceeds Datagrams, whatever is lost, and equals it when the last datagram of each lane has arrived.
func TestSeen(t *testing.T) {
	k := Key{Index: 1, Secret: [SecretLen]byte{1}}
	s, err := NewSealing(k, 3)
	if err != nil {
		t.Fatal(err)
	}
	o, err := NewOpening(k)
	if err != nil {
		t.Fatal(err)
	}
	var with Opener
	send := func(lane int, arrives bool) {
		b, _ := s.Lane(lane).Seal(nil, []byte("x"))
		s.Lane(lane).Account()
		if arrives {
			with.Open(o, b)
		}
	}
	for i := range 5 * Window {
		send(i%2*2, i%7 == 0)
		if i%1000 == 0 && o.Seen() > s.Datagrams() {
			t.Fatalf("seen %d of %d", o.Seen(), s.Datagrams())
		}
	}
	send(0, true)
	send(2, true)
	if want := uint64(5*Window + 2); o.Seen() != want || s.Datagrams() != want {
		t.Errorf("seen %d of %d, want %d", o.Seen(), s.Datagrams(), want)
	}
}

package vtep

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A sender whose counters go back loses all its keys at the first repeated nonce that its peer reports.
func TestRevertedSender(t *testing.T) {
	p := newPair(t)
	hosts := p.startSealed(t, "IPv4")
	s := p.talk(t)
	k := agree(t, hosts, "IPv4", 0)
	const before = 2000 // more than the test sends afterwards
	for sent := 0; sent < before; sent++ {
		linktest.Await(t, "a datagram", func() bool { s.say(t, 0); return s.hear(t, 1, time.Second) })
	}
	// A key that is installed again counts from zero, as after a revert. SealWith refuses only the previous key.
	peer := []netip.Addr{underlays["IPv4"][1]}
	agree(t, hosts, "IPv4", 0)
	hosts[0].must(request{Op: "seal with", Peers: peer, Key: k})
	linktest.Await(t, "the end of all keys", func() bool {
		s.say(t, 0)
		is := hosts[0].tell("keys").Keys[0]
		return is.Sealed.IsZero() && is.Opens == 0
	})
	for i := range hosts {
		agree(t, hosts, "IPv4", i)
	}
	linktest.Await(t, "traffic under new keys", func() bool { s.say(t, 0); return s.hear(t, 1, time.Second) })
}

// A host that was paused for long, as between a snapshot and its use, drops the keys of both directions.
func TestPausedHost(t *testing.T) {
	t.Parallel() // it mostly waits
	p := newPair(t)
	h := p.startSealed(t, "IPv4")[0]
	linktest.Must(t, h.signal(unix.SIGSTOP))
	time.Sleep(11 * time.Second) // the pause is what is tested
	linktest.Must(t, h.signal(unix.SIGCONT))
	linktest.Await(t, "the end of all keys", func() bool {
		is := h.tell("keys").Keys[0]
		return is.Sealed.IsZero() && is.Opens == 0
	})
}

//go:build e2e

package interop

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// churned returns the number of containers to create. `make soak` raises it with OVERLAYD_CHURN.
func churned(t *testing.T) int {
	t.Helper()
	text := os.Getenv("OVERLAYD_CHURN")
	if text == "" {
		return 24
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf("OVERLAYD_CHURN is %q: state how many containers to make", text)
	}
	return n
}

// TestClusterChurn creates and removes containers on three hosts in random order while daemons are killed. No address
// may be duplicated or leaked, and every container must work.
func TestClusterChurn(t *testing.T) {
	all, _ := members(t, lab.IPv4, 3, nil)
	join(t, all, 1)
	all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	linktest.Lock(t)
	const seed = 42
	random := rand.New(rand.NewPCG(seed, seed))
	type slot struct {
		host  *member
		netns string
		lives bool
	}
	var slots []*slot
	for _, m := range all {
		for i := range 4 {
			name := linktest.Named(t, fmt.Sprintf("s%d", i))
			linktest.Delete(t, name)
			slots = append(slots, &slot{host: m, netns: name})
		}
	}
	// A container on another host answers the first packet of each new one.
	anchors := map[*member]*container{}
	for i, c := range attach(t, all) {
		anchors[all[i]] = c
	}
	meet(t, slices.Collect(maps.Values(anchors)))
	lost := 0
	firstWord := func(netns string, of *member) {
		ns, err := link.OpenNamespace(netns)
		linktest.Must(t, err)
		defer ns.Close()
		to := anchors[all[(slices.Index(all, of)+1)%len(all)]]
		if r, err := load.Ping(within(t), load.PingConfig{From: ns, To: to.ip, Timeout: 3 * time.Second}); err != nil || r.Received != 1 {
			lost++
			t.Errorf("%s on %s gets no answer from %s to its first packet: %+v, %v", netns, of.host.Name(), to.name, r, err)
		}
	}
	began, total := time.Now(), churned(t)
	for made := 0; made < total; {
		s := slots[random.IntN(len(slots))]
		switch what := random.IntN(10); {
		case what == 0:
			// Kill and restart a daemon. Its host's forwarding is degraded for about a second.
			s.host.kill()
			s.host.start()
			meet(t, slices.Collect(maps.Values(anchors)))
		case what <= 2 && s.lives:
			// Remove a container without notifying the daemon.
			linktest.Delete(t, s.netns)
			s.lives = false
		default:
			s.host.container(s.netns)
			add := []string{"endpoint", "add", network, "--netns", s.netns, "--name", s.netns}
			settled(t, "an endpoint to be added", func() (bool, string) { // the leader may have been killed just now
				_, errs, code := s.host.try(add...)
				return code == 0, errs
			})
			s.lives = true
			made++
			firstWord(s.netns, s.host)
		}
	}
	t.Logf("%d containers in %v, %d without an answer to their first packet", total, time.Since(began).Round(time.Second), lost)

	settled(t, "the endpoints to be those of the containers that live", func() (bool, string) {
		ends, by := all[0].ends(), map[string]string{}
		for _, s := range slots {
			e, known := ends[s.netns]
			if known != s.lives {
				return false, fmt.Sprintf("%s lives: %v, and is known: %v", s.netns, s.lives, known)
			}
			for _, ip := range e.Ips {
				if by[ip] != "" {
					t.Fatalf("%s belongs to %s and %s", ip, by[ip], s.netns)
				}
				by[ip] = s.netns
			}
		}
		return len(ends) == len(by)+len(anchors), fmt.Sprint(ends)
	})
	// The cluster state matches the containers, and they reach each other.
	var live []*container
	ends := all[0].ends()
	for _, s := range slots {
		if !s.lives {
			continue
		}
		ns, err := link.OpenNamespace(s.netns)
		if err != nil {
			t.Fatal(err)
		}
		defer ns.Close()
		live = append(live, &container{Namespace: ns, name: s.netns, ip: netip.MustParseAddr(ends[s.netns].Ips[0])})
	}
	for i, c := range live {
		meet(t, []*container{c, live[(i+1)%len(live)]})
	}
}

package controlplane

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// dns leads the calls of a virtual site from a name with a port to a host's control port.
type dns struct {
	records sync.Map
	lookups atomic.Int64
}

// resolveNames must be called before the site has hosts.
func (s *site) resolveNames() *dns {
	d := new(dns)
	s.control.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if !isAddress(address) {
			d.lookups.Add(1)
			to, _ := d.records.Load(address)
			address = fmt.Sprint(to)
		}
		return s.streams.Dial(ctx, address)
	}
	return d
}

// A worker finds the only manager again by a name, whoever has given it.
func TestManagerIsFoundByName(t *testing.T) {
	const name, remote = "manager.example.com", "manager.example.com:7789"
	for way, enter := range map[string]func(t *testing.T, m, w *host, token string){
		"join": func(t *testing.T, _, w *host, token string) {
			if _, err := w.Join(w.ctx(), token, []string{name}, w.options("w")); err != nil {
				t.Fatal(err)
			}
		},
		"locate": func(t *testing.T, m, w *host, token string) {
			w.join("w", token, m)
			if _, err := w.Locate(w.ctx(), []string{name}); err != nil {
				t.Fatal(err)
			}
		},
		"advertised": func(_ *testing.T, m, w *host, token string) {
			m.propose(update(&statev1.UpdateNode{Id: m.id(), DnsName: new(name)}))
			w.join("w", token, m)
		},
	} {
		t.Run(way, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				d := s.resolveNames()
				m, w := s.host(), s.host()
				d.records.Store(remote, m.control())
				enter(t, m, w, m.init("m").Worker)

				before := d.lookups.Load()
				time.Sleep(time.Minute)
				if n := d.lookups.Load() - before; n > 0 {
					t.Errorf("%d lookups while the manager answers", n)
				}

				// Both move, so that the manager cannot call the worker. The worker restarts, and DNS follows late.
				s.renumber(m, w)
				const outage = 5 * time.Minute
				time.Sleep(outage)
				if n, most := d.lookups.Load()-before, int64(2*outage/slowestSearch); n == 0 || n > most {
					t.Errorf("%d lookups in the outage, want 1 to %d", n, most)
				}
				d.records.Store(remote, m.control())
				m.at(m, w)
			})
		})
	}
}

func TestKeepRemotes(t *testing.T) {
	l := new(local)
	l.keepRemotes([]string{"192.0.2.1", "a.example.com:443", "2001:db8::1", "not one"})
	l.keepRemotes([]string{"192.0.2.2:7789", "192.0.2.1:7789"})
	want := []string{"a.example.com:443", "192.0.2.2:7789", "192.0.2.1:7789", "[2001:db8::1]:7789"}
	if !slices.Equal(l.Remotes, want) {
		t.Errorf("the remotes are %q, want %q", l.Remotes, want)
	}
	for i := range 2 * maxRemotes {
		l.keepRemotes([]string{fmt.Sprint("198.51.100.", i)})
	}
	if len(l.Remotes) != maxRemotes || l.Remotes[0] != want[0] {
		t.Errorf("after many addresses, the remotes are %q", l.Remotes)
	}
}

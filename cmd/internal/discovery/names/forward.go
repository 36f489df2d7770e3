package names

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/cmd/internal/discovery/upstream"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// ResolvConf is the file that names the resolvers of a host.
const ResolvConf = "/etc/resolv.conf"

const (
	// forwardTime bounds a forwarded query. It is below the C library's retry timeout of 5 s.
	forwardTime = 4900 * time.Millisecond
	// tryTime is the delay before the next resolver is queried in parallel.
	tryTime = 1500 * time.Millisecond
	// shunTime is how long an unresponsive resolver is moved to the end of the list.
	shunTime = 30 * time.Second
	// maxEach and maxAll limit the queries in flight, per container and in total.
	maxEach = 2048 // a thousand names, for A and AAAA
	maxAll  = 8192
	// safeSize is the largest UDP response that avoids fragmentation on any path.
	safeSize = 1232
)

// errBusy means that the limit on queries in flight was reached.
var errBusy = errors.New("too many queries are in flight")

// errOvertaken is recorded for a resolver when one that was queried later responds first.
var errOvertaken = errors.New("another resolver was faster")

// Forwarder forwards queries to the host's resolvers. Create one with NewForwarder.
type Forwarder struct {
	file   string
	own    func(netip.Addr) bool
	health *health.Tracker

	refused struct{ busy, internal, unanswered atomic.Uint64 }
	tally   upstream.Tally

	mu     sync.Mutex
	stamp  os.FileInfo // the file when last read; nil if reading failed
	conf   resolvConf
	failed map[netip.Addr]time.Time // by resolver, until it answers
	busy   map[netip.Addr]int       // queries in flight, by the address of the container
	all    int
	good   time.Time // of the last answer
}

var resolverSilent = &health.Check{
	Level: slog.LevelWarn, Resolved: "the DNS servers of this host answer again",
	Message: "a DNS server of this host does not answer; containers can resolve only the names of their networks",
}

// NewForwarder returns a Forwarder for the resolvers in file, which it reloads on change. own reports whether an
// address belongs to this DNS server. Such resolvers are skipped to prevent a loop.
func NewForwarder(file string, own func(netip.Addr) bool, log *slog.Logger) *Forwarder {
	f := &Forwarder{file: file, own: own, health: health.New(log), failed: map[netip.Addr]time.Time{}, busy: map[netip.Addr]int{}}
	f.read()
	return f
}

// read reloads the file if it has changed. The caller holds f.mu, or f is not shared yet.
func (f *Forwarder) read() {
	now, err := os.Stat(f.file)
	if err != nil {
		now = nil
	}
	sameFile := f.stamp != nil && now != nil && os.SameFile(f.stamp, now)
	if sameFile && f.stamp.ModTime().Equal(now.ModTime()) && f.stamp.Size() == now.Size() {
		return
	}
	data, err := os.ReadFile(f.file)
	if err != nil {
		now = nil // it is read again next time
	}
	f.stamp, f.conf = now, parseResolvConf(data)
}

// Search returns the host's search domains.
func (f *Forwarder) Search() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	return f.conf.search
}

// Problem describes why the host's resolvers are failing, or returns "".
func (f *Forwarder) Problem() string { return f.health.Text(resolverSilent, "") }

// begin counts a new query against the limits.
func (f *Forwarder) begin(client netip.Addr) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.all >= maxAll || f.busy[client] >= maxEach {
		return errBusy
	}
	f.all++
	f.busy[client]++
	return nil
}

// resolvers returns the resolvers to query for client, in order.
func (f *Forwarder) resolvers(client netip.Addr) (servers []netip.Addr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	// If the host's resolver is a container, do not loop its own queries back to it.
	servers = slices.DeleteFunc(slices.Clone(f.conf.servers), func(a netip.Addr) bool { return a == client || f.own(a) })
	if len(servers) == 0 {
		return nil, fmt.Errorf("%s names no resolver but this one: add another to it", f.file)
	}
	slices.SortStableFunc(servers, func(a, b netip.Addr) int { return f.shunned(a) - f.shunned(b) })
	return servers, nil
}

func (f *Forwarder) shunned(a netip.Addr) int {
	if at, ok := f.failed[a]; ok && time.Since(at) < shunTime {
		return 1
	}
	return 0
}

func (f *Forwarder) end(client netip.Addr) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all--
	f.busy[client]--
	if f.busy[client] == 0 {
		delete(f.busy, client)
	}
}

// Refusals counts the queries that got no answer from a resolver, by reason.
func (f *Forwarder) Refusals() map[string]uint64 {
	return map[string]uint64{
		"busy":       f.refused.busy.Load(),
		"internal":   f.refused.internal.Load(),
		"unanswered": f.refused.unanswered.Load(),
	}
}

// Upstreams returns how each of the host's resolvers has answered.
func (f *Forwarder) Upstreams() []upstream.Server { return f.tally.Servers(time.Now()) }

// Forward sends a container's query to the host's resolvers over "udp" or "tcp", and returns the response.
func (f *Forwarder) Forward(ctx context.Context, client netip.Addr, q *dns.Msg, protocol string) (*dns.Msg, error) {
	return f.limit(ctx, client, forwardTime, func(ctx context.Context) (*dns.Msg, error) {
		servers, err := f.resolvers(client)
		if err != nil {
			return nil, err
		}
		ask := q.Copy()
		ask.Id = dns.Id()
		if o := ask.IsEdns0(); o != nil {
			o.Option = nil // EDNS options are hop-by-hop: cookies, keepalive, padding
			o.SetUDPSize(min(max(o.UDPSize(), dns.MinMsgSize), safeSize))
		}
		r, err := f.askInTurn(ctx, servers, ask, protocol)
		if err != nil {
			return nil, fmt.Errorf("none of this host's resolvers answers (%v in %s): %w", servers, f.file, err)
		}
		return answer(q, r), nil
	})
}

// limit runs one query under the concurrency limits and timeout d, and counts failures.
func (f *Forwarder) limit(
	ctx context.Context, client netip.Addr, d time.Duration, ask func(context.Context) (*dns.Msg, error),
) (*dns.Msg, error) {
	if err := f.begin(client); err != nil {
		f.refused.busy.Add(1)
		return nil, err
	}
	defer f.end(client)
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	r, err := ask(ctx)
	if err != nil {
		f.refused.unanswered.Add(1)
	}
	return r, err
}

// answer rewrites the upstream response r to match the client's query q.
func answer(q, r *dns.Msg) *dns.Msg {
	r.Id = q.Id
	r.Question = q.Question
	if o := r.IsEdns0(); o != nil {
		o.Option = slices.DeleteFunc(o.Option, func(e dns.EDNS0) bool { return e.Option() != dns.EDNS0EDE })
		o.SetUDPSize(safeSize)
	}
	return r
}

// note records whether a resolver responded, and logs when all have stopped responding.
func (f *Forwarder) note(server netip.Addr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.failed, server)
		f.good = time.Now()
		f.health.Set(resolverSilent, "", nil, "resolver", server)
		return
	}
	f.failed[server] = time.Now()
	if errors.Is(err, errOvertaken) {
		return
	}
	maps.DeleteFunc(f.failed, func(s netip.Addr, _ time.Time) bool { return !slices.Contains(f.conf.servers, s) })
	// A single unresolvable name times out just like a dead resolver, so also require a period without any response.
	if f.Problem() == "" && time.Since(f.good) > 2*forwardTime {
		text := fmt.Sprintf("the DNS server %v in %s does not answer, so containers can resolve only the names of their networks: "+
			"check it, or configure another", server, f.file)
		f.health.SetText(resolverSilent, "", text, "resolver", server, "file", f.file, "error", err)
	}
}

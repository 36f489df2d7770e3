package names

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/internal/health"
)

// ResolvConf is the file that names the resolvers of a host.
const ResolvConf = "/etc/resolv.conf"

const (
	// forwardTime is less than the 5 s after which the C library asks again.
	forwardTime = 4900 * time.Millisecond
	// tryTime is the time after which the next resolver is asked too.
	tryTime = 1500 * time.Millisecond
	// shunTime is how long a resolver that did not answer is asked last.
	shunTime = 30 * time.Second
	// maxEach and maxAll bound how many questions are under way, of one container and altogether.
	maxEach = 2048 // a thousand names, for A and AAAA
	maxAll  = 8192
	// safeSize is what a UDP answer may have without being cut into fragments on any path.
	safeSize = 1232
)

// errBusy is the answer to a container that asks for more than it has a share in.
var errBusy = errors.New("too many questions are under way")

// errOvertaken is noted of a resolver when one that was asked later answers first.
var errOvertaken = errors.New("another resolver was faster")

// Forwarder asks the resolvers of the host. Make one with NewForwarder.
type Forwarder struct {
	file   string
	own    func(netip.Addr) bool
	health *health.Tracker

	refused struct{ busy, internal, unanswered atomic.Uint64 }

	mu     sync.Mutex
	stamp  os.FileInfo // of the file when it was read; nil: it could not be
	conf   resolvConf
	failed map[netip.Addr]time.Time // by resolver, until it answers
	busy   map[netip.Addr]int       // by container
	all    int
	good   time.Time // of the last answer
}

var resolverSilent = &health.Check{
	Level: slog.LevelWarn, Resolved: "the DNS servers of this host answer again",
	Message: "a DNS server of this host does not answer; containers can resolve only the names of their networks",
}

// NewForwarder returns one that asks the resolvers in file, which is read again when it changes. own reports whether an address is
// one at which this program answers: it is not asked, since it would ask itself.
func NewForwarder(file string, own func(netip.Addr) bool, log *slog.Logger) *Forwarder {
	f := &Forwarder{file: file, own: own, health: health.New(log), failed: map[netip.Addr]time.Time{}, busy: map[netip.Addr]int{}}
	f.read()
	return f
}

// read reads the file if it has changed. f.mu is held, or nobody else has f yet.
func (f *Forwarder) read() {
	now, err := os.Stat(f.file)
	if err != nil {
		now = nil
	}
	if f.stamp != nil && now != nil && os.SameFile(f.stamp, now) && f.stamp.ModTime().Equal(now.ModTime()) && f.stamp.Size() == now.Size() {
		return
	}
	data, err := os.ReadFile(f.file)
	if err != nil {
		now = nil // it is read again next time
	}
	f.stamp, f.conf = now, parseResolvConf(data)
}

// Search returns the domains in which the host looks for short names.
func (f *Forwarder) Search() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	return f.conf.search
}

// Problem says what keeps the resolvers of the host from answering, for people; "" if nothing is known.
func (f *Forwarder) Problem() string { return f.health.Text(resolverSilent, "") }

// begin counts a question of a container.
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

// resolvers returns those to ask for a container, in order.
func (f *Forwarder) resolvers(client netip.Addr) (servers []netip.Addr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read()
	// A container that is the resolver of its host gets no question back that it has sent on.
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
	if f.busy[client]--; f.busy[client] == 0 {
		delete(f.busy, client)
	}
}

// Refusals counts the queries that got no answer from a resolver, by reason.
func (f *Forwarder) Refusals() map[string]uint64 {
	return map[string]uint64{"busy": f.refused.busy.Load(), "internal": f.refused.internal.Load(), "unanswered": f.refused.unanswered.Load()}
}

// Forward returns what the resolvers of the host answer to the question q of a container, over the protocol "udp" or "tcp".
func (f *Forwarder) Forward(ctx context.Context, client netip.Addr, q *dns.Msg, protocol string) (*dns.Msg, error) {
	return f.limit(ctx, client, forwardTime, func(ctx context.Context) (*dns.Msg, error) {
		servers, err := f.resolvers(client)
		if err != nil {
			return nil, err
		}
		ask := q.Copy()
		ask.Id = dns.Id()
		if o := ask.IsEdns0(); o != nil {
			o.Option = nil // they are between neighbours: cookies, keepalive, padding
			o.SetUDPSize(min(max(o.UDPSize(), dns.MinMsgSize), safeSize))
		}
		r, err := f.askInTurn(ctx, servers, ask, protocol)
		if err != nil {
			return nil, fmt.Errorf("no resolver of this host answers, of %v in %s: %w", servers, f.file, err)
		}
		return answer(q, r), nil
	})
}

// limit runs one query within the client's share and a time, and counts a failure.
func (f *Forwarder) limit(ctx context.Context, client netip.Addr, d time.Duration, ask func(context.Context) (*dns.Msg, error)) (*dns.Msg, error) {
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

// askInTurn asks the next resolver whenever one fails or is slow, and returns the first good answer, however late. The other
// exchanges end with ctx.
func (f *Forwarder) askInTurn(ctx context.Context, servers []netip.Addr, q *dns.Msg, protocol string) (refusal *dns.Msg, err error) {
	type result struct {
		server int
		*dns.Msg
		err error
	}
	results, open := make(chan result, len(servers)), map[int]bool{}
	for next := 0; next < len(servers) || len(open) > 0; {
		if i := next; i < len(servers) {
			open[i], next = true, i+1
			go func() { // exchange
				r, err := exchange(ctx, q.Copy(), func() (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, protocol, net.JoinHostPort(servers[i].String(), "53"))
				})
				results <- result{i, r, err}
			}()
		}
		select {
		case <-time.After(tryTime):
			if refusal != nil && next == len(servers) {
				return refusal, nil
			}
		case r := <-results:
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			delete(open, r.server)
			switch f.note(servers[r.server], r.err); {
			case r.err != nil:
				err = r.err
			case r.Rcode == dns.RcodeServerFailure, r.Rcode == dns.RcodeRefused, r.Rcode == dns.RcodeNotImplemented:
				refusal = r.Msg // another may know better
			default:
				for i := range open {
					if i < r.server {
						f.note(servers[i], errOvertaken)
					}
				}
				return r.Msg, nil
			}
		}
	}
	if refusal != nil {
		return refusal, nil
	}
	return nil, err
}

// answer makes r, the answer to a copy of q, that to q.
func answer(q, r *dns.Msg) *dns.Msg {
	r.Id = q.Id
	r.Question = q.Question
	if o := r.IsEdns0(); o != nil {
		o.Option = slices.DeleteFunc(o.Option, func(e dns.EDNS0) bool { return e.Option() != dns.EDNS0EDE })
		o.SetUDPSize(safeSize)
	}
	return r
}

// note keeps which resolvers answer, and tells the log when none does any more.
func (f *Forwarder) note(server netip.Addr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.failed, server)
		f.good = time.Now()
		f.health.Set(resolverSilent, "", nil, "resolver", server)
		return
	}
	if f.failed[server] = time.Now(); errors.Is(err, errOvertaken) {
		return
	}
	maps.DeleteFunc(f.failed, func(s netip.Addr, _ time.Time) bool { return !slices.Contains(f.conf.servers, s) })
	// One name that nobody can resolve takes as long as a resolver that is gone.
	if f.Problem() == "" && time.Since(f.good) > 2*forwardTime {
		text := fmt.Sprintf("the DNS server %v in %s does not answer, so containers can resolve only the names of their networks: check it, or configure another", server, f.file)
		f.health.SetText(resolverSilent, "", text, "resolver", server, "file", f.file, "error", err)
	}
}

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
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/internal/health"
)

// ResolvConf is the file that names the resolvers of a host.
const ResolvConf = "/etc/resolv.conf"

const (
	// forwardTime is less than the 5 s after which the C library asks again.
	forwardTime = 4500 * time.Millisecond
	// tryTime is how long one resolver has for an answer before the next is asked.
	tryTime = 1500 * time.Millisecond
	// shunTime is how long a resolver that did not answer is asked last.
	shunTime = 30 * time.Second
	// maxEach and maxAll bound how many questions are under way, of one container and altogether.
	maxEach = 64
	maxAll  = 1024
	// safeSize is what a UDP answer may have without being cut into fragments on any path.
	safeSize = 1232
)

// errBusy is the answer to a container that asks for more than it has a share in.
var errBusy = errors.New("too many questions are under way")

// Forwarder asks the resolvers of the host. Make one with NewForwarder.
type Forwarder struct {
	file   string
	own    func(netip.Addr) bool
	health *health.Tracker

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

// begin counts a question of a container, and returns the resolvers to ask, in order.
// patient is false if none of them has answered lately, so that nobody waits long for what does not come.
func (f *Forwarder) begin(client netip.Addr) (servers []netip.Addr, patient bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.all >= maxAll || f.busy[client] >= maxEach {
		return nil, false, errBusy
	}
	f.read()
	// A container that is the resolver of its host gets no question back that it has sent on.
	servers = slices.DeleteFunc(slices.Clone(f.conf.servers), func(a netip.Addr) bool { return a == client || f.own(a) })
	if len(servers) == 0 {
		return nil, false, fmt.Errorf("%s names no resolver but this one: add another to it", f.file)
	}
	slices.SortStableFunc(servers, func(a, b netip.Addr) int { return f.shunned(a) - f.shunned(b) })
	f.all++
	f.busy[client]++
	return servers, f.shunned(servers[0]) == 0, nil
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

// Forward returns what the resolvers of the host answer to the question q of a container, over the protocol "udp" or "tcp".
func (f *Forwarder) Forward(ctx context.Context, client netip.Addr, q *dns.Msg, protocol string) (*dns.Msg, error) {
	servers, patient, err := f.begin(client)
	if err != nil {
		return nil, err
	}
	defer f.end(client)
	ctx, cancel := context.WithTimeout(ctx, forwardTime)
	defer cancel()
	ask := q.Copy()
	ask.Id = dns.Id()
	if o := ask.IsEdns0(); o != nil {
		o.Option = nil // they are between neighbours: cookies, keepalive, padding
		o.SetUDPSize(min(max(o.UDPSize(), dns.MinMsgSize), safeSize))
	}
	var (
		refusal *dns.Msg
		last    error
	)
	for {
		waited := false
		for _, s := range servers {
			begun := time.Now()
			r, err := try(ctx, s, ask, protocol)
			if ctx.Err() != nil && err != nil { // it had less time than it ought to have
				return nil, fmt.Errorf("no resolver of this host answers, of %v in %s: %w", servers, f.file, err)
			}
			f.note(s, err)
			switch {
			case err != nil:
				waited, last = waited || time.Since(begun) >= tryTime, err
				continue
			case r.Rcode == dns.RcodeServerFailure || r.Rcode == dns.RcodeRefused || r.Rcode == dns.RcodeNotImplemented:
				refusal = r // another may know better
				continue
			}
			return answer(q, r), nil
		}
		if refusal != nil {
			return answer(q, refusal), nil
		}
		if !waited || !patient { // nobody is there, and that is known
			return nil, fmt.Errorf("no resolver of this host answers, of %v in %s: %w", servers, f.file, last)
		}
	}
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

// try asks one resolver once.
func try(ctx context.Context, server netip.Addr, q *dns.Msg, protocol string) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	c := dns.Client{Net: protocol, Timeout: tryTime}
	r, _, err := c.ExchangeContext(ctx, q, net.JoinHostPort(server.String(), "53"))
	if err != nil {
		return nil, err
	}
	if len(r.Question) != 1 || !strings.EqualFold(r.Question[0].Name, q.Question[0].Name) || r.Question[0].Qtype != q.Question[0].Qtype {
		return nil, errors.New("the answer is to another question")
	}
	return r, nil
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
	f.failed[server] = time.Now()
	maps.DeleteFunc(f.failed, func(s netip.Addr, _ time.Time) bool { return !slices.Contains(f.conf.servers, s) })
	// One name that nobody can resolve takes as long as a resolver that is gone.
	if f.Problem() == "" && time.Since(f.good) > 2*forwardTime {
		text := fmt.Sprintf("the DNS server %v in %s does not answer, so containers can resolve only the names of their networks: check it, or configure another", server, f.file)
		f.health.SetText(resolverSilent, "", text, "resolver", server, "file", f.file, "error", err)
	}
}

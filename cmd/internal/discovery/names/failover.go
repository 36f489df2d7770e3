package names

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/cmd/internal/discovery/upstream"
)

// askInTurn asks the next resolver whenever one fails or is slow, and returns the first good answer, however late. Without one, it
// returns the last refusal, or else the last error. The other exchanges end with ctx.
func (f *Forwarder) askInTurn(ctx context.Context, servers []netip.Addr, q *dns.Msg, protocol string) (*dns.Msg, error) {
	query := &failover{
		forwarder: f,
		servers:   servers,
		results:   make(chan attempt, len(servers)),
		pending:   map[int]bool{},
		outcomes:  map[int]upstream.Outcome{},
	}
	response, err := query.run(ctx, q, protocol)
	for i, outcome := range query.outcomes {
		f.tally.Count(time.Now(), servers[i], strings.ToLower(q.Question[0].Name), outcome, err != nil)
	}
	return response, err
}

// failover is the state of one query to the host's resolvers. A resolver is identified by its index in servers.
type failover struct {
	forwarder *Forwarder
	servers   []netip.Addr
	results   chan attempt // has room for all resolvers, so that no exchange blocks

	asked    int          // how many resolvers were asked
	pending  map[int]bool // the resolvers whose exchange has not ended
	outcomes map[int]upstream.Outcome
	refusal  *dns.Msg // the last SERVFAIL, REFUSED or NOTIMP
	lastErr  error
}

// attempt is the result of the exchange with one resolver.
type attempt struct {
	server   int
	response *dns.Msg
	err      error
	took     time.Duration
}

func (f *failover) run(ctx context.Context, q *dns.Msg, protocol string) (*dns.Msg, error) {
	for !f.askedAll() || len(f.pending) > 0 {
		f.askNext(ctx, q, protocol)
		select {
		case <-time.After(tryTime):
			if f.refusal != nil && f.askedAll() {
				return f.refusal, nil // the client need not wait for the silent resolvers
			}
		case result := <-f.results:
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			good := f.record(result)
			if good {
				return result.response, nil
			}
		}
	}
	if f.refusal != nil {
		return f.refusal, nil
	}
	return nil, f.lastErr
}

func (f *failover) askedAll() bool { return f.asked == len(f.servers) }

// askNext starts the exchange with the next resolver, if there is one.
func (f *failover) askNext(ctx context.Context, q *dns.Msg, protocol string) {
	if f.askedAll() {
		return
	}
	i := f.asked
	f.asked++
	f.pending[i] = true
	server, results := f.servers[i], f.results
	go func() { // exchange
		begin := time.Now()
		response, err := exchange(ctx, q.Copy(), func() (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, protocol, net.JoinHostPort(server.String(), "53"))
		})
		results <- attempt{i, response, err, time.Since(begin)}
	}()
}

// record notes how a resolver has responded, and reports whether the response ends the query.
func (f *failover) record(a attempt) bool {
	delete(f.pending, a.server)
	f.forwarder.note(f.servers[a.server], a.err)
	if a.err != nil {
		f.lastErr = a.err
		f.outcomes[a.server] = upstream.Unanswered
		return false
	}
	switch a.response.Rcode {
	case dns.RcodeServerFailure, dns.RcodeRefused, dns.RcodeNotImplemented: // another resolver may still succeed
		f.refusal = a.response
		f.outcomes[a.server] = upstream.Failed
		return false
	}

	f.outcomes[a.server] = upstream.Answered
	if a.took >= tryTime/2 { // the earliest repetition in exchange
		f.outcomes[a.server] = upstream.Late
	}
	// A resolver that was asked earlier and is still silent counts as failing.
	for i := range f.pending {
		if i < a.server {
			f.forwarder.note(f.servers[i], errOvertaken)
			f.outcomes[i] = upstream.Unanswered
		}
	}
	return true
}

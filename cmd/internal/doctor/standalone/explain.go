package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Options says where to look.
type Options struct {
	Docker   string          // the engine's socket, which need not exist
	Datagram *trace.Datagram // the VXLAN datagram that carries the packet of a client on another host; may be nil
	Wait     time.Duration   // how long to wait for the packet of such a client
	Notice   func(string)    // tells the user that the wait begins
}

// Explain follows a real packet. If FROM is an address on another host, it follows that client's packet through this host.
func Explain(ctx context.Context, req *overlaydv1.ExplainRequest, o Options) (*overlaydv1.ExplainResponse, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("without overlayd, explain enters containers and captures packets: run it as root")
	}
	h, err := survey(ctx, o)
	if err != nil {
		return nil, err
	}
	protocol := cmp.Or(map[string]uint8{"tcp": header.ProtoTCP, "udp": header.ProtoUDP}[req.Protocol], header.ProtoICMP)
	from, err := h.find(ctx, req.From, true)
	src, notAddress := netip.ParseAddr(req.From)
	remoteClient := notAddress == nil && (o.Datagram != nil || errors.Is(err, errUnknown))
	switch {
	case remoteClient:
		return h.arrival(ctx, src.Unmap().WithZone(""), req.To, protocol, uint16(req.Port))
	case o.Datagram != nil:
		return nil, errors.New("from: with --vxlan, it is the address of the client on the other host")
	case err != nil:
		return nil, fmt.Errorf("from: %s: %w", printable.Quote(req.From), err)
	}
	from.sendFrom(req.From)
	return h.departure(ctx, from, req.To, protocol, uint16(req.Port))
}

// departure follows the packet of a client on this host. If TO is a name that does not resolve, it explains that instead.
func (h *host) departure(ctx context.Context, from *end, to string, protocol uint8, port uint16) (*overlaydv1.ExplainResponse, error) {
	target, err := h.findTarget(ctx, from, to)
	if err != nil {
		return nil, err
	}
	dst := target.address.Unmap()
	if dst.IsMulticast() || dst.IsUnspecified() || dst.Is6() && dst.IsLinkLocalUnicast() {
		return nil, fmt.Errorf("to: explain follows packets to one routable address, and %v is none", dst)
	}
	if dst.IsValid() && from.source.IsValid() && dst.Is4() != from.source.Is4() {
		return nil, fmt.Errorf("to: %v and %v are of different address families: "+
			"give two IPv4 or two IPv6 addresses, or the client's name", from.source, dst)
	}

	observer, err := trace.Observe(h.node, h.places(from, target.server)...)
	if err != nil {
		return nil, err
	}
	defer observer.Close()
	res := &overlaydv1.ExplainResponse{Sent: true, From: h.title(from), To: target.title}
	r := &run{host: h, observer: observer, from: from, res: res}
	if s := from.cutOff(); s != nil && !dst.IsLoopback() {
		r.step(s)
		return res, nil
	}
	for _, s := range target.steps {
		r.step(s)
	}
	if dst.IsValid() {
		err = r.connect(ctx, protocol, netip.AddrPortFrom(dst.WithZone(""), port))
	} else {
		err = r.unresolved(ctx, to, target)
	}
	return res, cmp.Or(err, ctx.Err())
}

func (h *host) title(e *end) string { return e.name + " on " + h.node }

// run is one explanation for a client on this host.
type run struct {
	*host
	observer *trace.Observer
	from     *end
	res      *overlaydv1.ExplainResponse
}

// try sends one test packet. The caller closes the probe.
func (r *run) try(ctx context.Context, from *end, protocol uint8, to netip.AddrPort) (*trace.Probe, trace.Fate, error) {
	p, err := r.observer.Aim(from.Path, protocol, from.source, to)
	if err != nil {
		return nil, trace.Fate{}, err
	}
	p.Fire()
	return p, p.Await(ctx), nil
}

// A service's address leads to one backend for each connection. So explain connects fewTries times if NAT changes the destination, and
// manyTries times once it has seen two.
const fewTries, manyTries = 6, 14

// connect tries connections until one has a fault or enough have worked, and reports the last one.
func (r *run) connect(ctx context.Context, protocol uint8, to netip.AddrPort) error {
	var working []netip.AddrPort
	for n := 1; ; n++ {
		p, fate, err := r.try(ctx, r.from, protocol, to)
		if err != nil {
			return err
		}
		defer p.Close()
		passes := fate.End.Outcome == api.OutcomePasses
		if passes && !slices.Contains(working, fate.Request.Dst) {
			working = append(working, fate.Request.Dst)
		}
		repeated := slices.ContainsFunc(fate.Path, func(s *overlaydv1.Step) bool { return s.Outcome == api.OutcomeWarns })
		flawless := passes && !repeated
		translated := fate.Request.Dst != to
		wantsMore := n < fewTries || len(working) > 1 && n < manyTries
		if flawless && translated && wantsMore {
			continue
		}
		switch {
		case !flawless && n > 1:
			r.step(verdict.Warns(cause.StepSomeBackends, cause.Args{"count": n - 1, "backends": strings.Trim(fmt.Sprint(working), "[]")}))
		case len(working) > 1:
			fate.End.Reason = fmt.Sprintf("%d connections reached %d backends", n, len(working))
		}
		return r.finish(ctx, p, fate)
	}
}

// finish reports a connection. If that works, it also tests what lies behind a proxy, and full-size packets.
func (r *run) finish(ctx context.Context, p *trace.Probe, fate trace.Fate) error {
	if src := p.Flow().Src.Addr(); !src.IsUnspecified() {
		r.res.From += fmt.Sprintf(" (%v)", src)
	}
	works := fate.End.Outcome == api.OutcomePasses && fate.Arrived
	r.report(ctx, p.Flow(), fate)
	if !works {
		return nil
	}
	upstreamFails := r.behindProxy(ctx, p)
	if upstreamFails {
		return nil
	}
	return r.fullSize(ctx, p, fate)
}

// behindProxy reports whether the server answers each connection with one of its own that fails, and adds the steps of that.
func (r *run) behindProxy(ctx context.Context, accepted *trace.Probe) bool {
	server, failing := accepted.Upstreams(ctx)
	upstream := trace.FailingUpstream(failing, func() []trace.Flow {
		p, _, err := r.try(ctx, r.from, header.ProtoTCP, accepted.Flow().Dst)
		if err != nil {
			return nil
		}
		defer p.Close()
		_, failing := p.Upstreams(ctx)
		return failing
	})
	if !upstream.IsValid() {
		return false
	}
	p, fate, err := r.try(ctx, &end{Place: *server}, header.ProtoTCP, upstream)
	if err != nil { // the server has gone
		return false
	}
	defer p.Close()
	if fate.Answered { // it was only slow
		return false
	}
	s := verdict.Warns(cause.StepProxy, cause.Args{"upstream": upstream, "count": trace.ProxyRounds})
	s.Observed = true
	r.res.Steps = append(r.res.Steps, verdict.At(r.node, server.Name, s)...)
	r.report(ctx, p.Flow(), fate)
	r.res.Outcome, r.res.Arrived = api.OutcomeUnknown, true
	return true
}

// step adds a step at the client.
func (r *run) step(s *overlaydv1.Step) {
	s.Observed, r.res.Outcome = true, s.Outcome
	r.res.Steps = append(r.res.Steps, verdict.At(r.node, r.from.Name, s)...)
}

func record(res *overlaydv1.ExplainResponse, f trace.Fate) {
	res.Steps = append(append(res.Steps, f.Path...), f.End)
	res.Outcome, res.Arrived, res.Unchecked = f.Outcome(), f.Arrived, f.Unchecked
}

// report records the fate of a test packet, and says how to go on if it has left this host.
func (r *run) report(ctx context.Context, test trace.Flow, f trace.Fate) {
	record(r.res, f)
	if f.Exit == nil {
		return
	}
	if s := r.astray(test, f); s != nil {
		s.Observed = true
		if f.End.Node == r.node { // it only says that nothing came back
			r.res.Steps = r.res.Steps[:len(r.res.Steps)-1]
		}
		r.res.Steps = append(r.res.Steps, verdict.At(r.node, trace.HostName, s)...)
		if cause.HasCheck(s, cause.CheckRoute) { // no other host expects it
			return
		}
	}
	if !f.Exit.Datagram.Asks() {
		test = f.Exit.Flow
	}
	r.res.NextHost, r.res.NextCommand = next(test, f.Exit.Datagram)
	if d := f.Exit.Datagram; d != nil && cause.HasCheck(f.End, cause.CheckPath) && f.End.Node == r.node {
		f.End.Reason += r.pingHost(ctx, d.To.Addr())
	}
}

// pingHost pings another host, and returns the result as a clause for a step's reason. It returns "" if it cannot send.
func (r *run) pingHost(ctx context.Context, address netip.Addr) string {
	p, err := r.observer.Aim("", header.ProtoICMP, netip.Addr{}, netip.AddrPortFrom(address, 0))
	if err != nil {
		return ""
	}
	defer p.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	p.Fire()
	fate := p.Await(ctx)
	if fate.Answered {
		return "; that host answers ping"
	}
	return "; that host does not answer ping either"
}

// next returns the host to which a packet goes, and the command that follows it there.
func next(f trace.Flow, d *trace.Datagram) (host, command string) {
	to := f.Dst.String()
	switch f.Protocol {
	case header.ProtoICMP:
		to = f.Dst.Addr().String()
	case header.ProtoUDP:
		to += "/udp"
	}
	command = fmt.Sprintf("overlayctl explain %v %s", f.Src.Addr(), printable.Shell(to))
	switch {
	case d == nil:
		return f.Dst.Addr().String(), command + " --standalone"
	case d.Encrypted:
		return d.To.Addr().String(), command + " --standalone"
	}
	return d.To.Addr().String(), command + " --vxlan " + printable.Shell(d.String())
}

func (r *run) fullSize(ctx context.Context, p *trace.Probe, small trace.Fate) error {
	switch size, err := p.TryFullSize(ctx, small.Request.Dst.Addr()); {
	case err != nil:
		return err
	case size.Loss != nil:
		r.res.Steps = append(r.res.Steps, size.Loss)
		if size.Loss.Outcome == api.OutcomeDrops {
			r.res.Outcome = api.OutcomeDrops
		}
	case size.Full == 0:
		r.res.Unchecked = append(r.res.Unchecked, "full-size packets, because the destination answers no ping")
	case size.Lost == nil:
		r.step(verdict.Passes(cause.CheckSize, fmt.Sprintf("a full-size ping of %d bytes gets its reply", size.Full), ""))
	default:
		r.res.Steps, r.res.Outcome = append(r.res.Steps, size.Lost.End), api.OutcomeDrops
		if e := size.Lost.Exit; e != nil && e.Datagram != nil {
			r.res.NextHost, r.res.NextCommand = next(e.Flow, e.Datagram)
		}
	}
	return nil
}

// unresolved ends the explanation at a name that has no address. If the name server is silent, it follows a query there.
func (r *run) unresolved(ctx context.Context, name string, t target) error {
	if t.choice != resolver.FollowQuery {
		return nil
	}
	p, fate, err := r.try(ctx, r.from, header.ProtoUDP, netip.AddrPortFrom(t.lookup.Server, 53))
	if err != nil {
		return err
	}
	defer p.Close()
	r.report(ctx, p.Flow(), fate)
	if fate.Answered {
		r.step(t.lookup.Unanswered(name))
	}
	r.res.Arrived = false
	return nil
}

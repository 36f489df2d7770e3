package trace

import (
	"cmp"
	"context"
	"math"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Size is the result of a test with full-size packets.
type Size struct {
	Full    int   // in bytes of IP; 0 = the destination answers no ping, so nothing was tested
	Largest int   // the largest size that passes; less than Full only if Lost is set
	Lost    *Fate // the fate of a full-size packet that was lost

	// Loss is set in place of Lost if a queue, a rate limit or chance loses the pings, or if only pings are known to be lost.
	Loss *overlaydv1.Step
}

// pingTime is how long a round of pings waits for its replies, beyond the round-trip time.
const pingTime = 250 * time.Millisecond

// TryFullSize tests the largest packet that the connection of a probe would send, after the probe has arrived. A path passes if it
// reports its MTU by ICMP, because the sender then adapts. to is the destination after NAT.
func (p *Probe) TryFullSize(ctx context.Context, to netip.Addr) (Size, error) {
	s, err := p.pingFullSize(ctx, to)
	fails := s.Lost != nil || s.Loss.GetOutcome() == api.OutcomeDrops
	if err != nil || !fails || p.flow.Protocol == header.ProtoICMP {
		return s, err
	}
	// Firewalls treat large pings apart, so only the flow's own protocol can confirm the loss. A datagram would reach the application.
	var own synAnswers
	if p.flow.Protocol == header.ProtoTCP {
		own = p.sendPaddedSYNs(ctx, s.Largest, s.Full)
	}
	return s.weigh(own), nil
}

// weigh turns the loss of full-size pings into a warning, unless SYNs of that size are lost while smaller ones are answered.
func (s Size) weigh(own synAnswers) Size {
	if own.full == 0 && own.fitting > synRounds/2 {
		return s
	}
	seen := s.Loss
	if s.Lost != nil {
		seen = s.Lost.End
	}
	warning := verdict.Warns(cause.StepLargePingsLost, cause.Args{"size": s.Full, "largest": s.Largest, "tcp": own.full > 0})
	warning.Node, warning.Place, warning.KernelReason, warning.Observed = seen.Node, seen.Place, seen.KernelReason, true
	return Size{Full: s.Full, Largest: s.Full, Loss: warning}
}

// pingFullSize is TryFullSize by pings alone.
func (p *Probe) pingFullSize(ctx context.Context, to netip.Addr) (Size, error) {
	ping, err := p.observer.Aim(p.origin.Path, header.ProtoICMP, p.source, netip.AddrPortFrom(to, 0))
	if err != nil {
		return Size{}, err
	}
	defer ping.Close()
	begin := time.Now()
	ping.Fire()
	if !p.observer.until(ctx, 4*pingTime, ping.over) || !ping.answered {
		return Size{}, nil
	}
	wait, small := pingTime+2*time.Since(begin), rawip.HeaderLen(to)+2*header.ICMPLen
	// burst sends pings of some sizes, and returns the sizes of the replies once they are enough.
	burst := func(sizes []int, enough func(back []int) bool) (back []int) {
		for _, size := range sizes {
			_ = ping.ping(size) // the kernel may just have learned a smaller MTU
		}
		p.observer.until(ctx, wait, func() bool {
			back = append(back, slices.DeleteFunc(ping.echoes(), func(size int) bool { return !slices.Contains(sizes, size) })...)
			return enough(back)
		})
		return back
	}
	// round returns the largest of some ascending sizes that is answered, or 0.
	round := func(sizes ...int) int {
		return slices.Max(append(burst(sizes, func(back []int) bool { return slices.Contains(back, sizes[len(sizes)-1]) }), 0))
	}
	const tries, mostRounds = 4, 10 // a full-size ping has to be lost that often while small ones pass
	var s Size
	for lost, n := 0, 0; lost < tries; n++ {
		if full := min(ping.pathMTU(), p.segmentSize()); full != s.Full {
			s.Full, lost = full, 0
		}
		s.Largest = round(small, s.Full)
		switch {
		case s.Largest == s.Full:
			s.Loss = ping.queued()
			if s.Loss != nil {
				s.Loss.Outcome = api.OutcomeWarns
			}
			return s, nil
		case ctx.Err() != nil:
			return Size{}, nil
		case n == mostRounds:
			s.Loss = cmp.Or(ping.queued(), ping.erratic())
			return s, nil
		case s.Largest == small:
			lost++
		}
	}
	s.Loss = ping.queued()
	if s.Loss != nil {
		return s, nil
	}
	s.Largest = max(small, pathmtu.Largest(s.Full-1, func(sizes []int) int { return round(sizes...) }))
	// The larger pings go first, so that a rate limit favours them.
	sizes := slices.Repeat([]int{s.Largest + 1, s.Largest}, boundaryPings)
	back := burst(sizes, func(back []int) bool { return slices.Contains(back, s.Largest+1) })
	s, err = p.locateSize(ctx, to, s)
	switch {
	case s.Lost == nil:
	case kerneldrops.Queue(s.Lost.End.KernelReason): // of the tunnel's datagram
		s.Loss, s.Lost = verdict.Amend(s.Lost.End, cause.StepQdiscPings, nil), nil
	case !isBoundary(s.Largest, back) && ping.pathMTU() >= s.Full:
		s.Loss, s.Lost = ping.erratic(), nil
	}
	return s, err
}

// boundaryPings is how often the sizes on both sides of a suspected MTU are tried.
const boundaryPings = 8

// isBoundary reports whether the replies to those pings show an MTU: no larger one passes, and most that fit do.
func isBoundary(largest int, back []int) bool {
	return !slices.Contains(back, largest+1) && len(back) >= boundaryPings*3/4
}

// queued returns the step for a qdisc that has dropped the probe's pings or their replies, or nil.
func (p *Probe) queued() *overlaydv1.Step {
	for _, place := range p.observer.places {
		if d := p.dropIn(place, func(d kerneldrops.Drop) bool {
			return kerneldrops.Queue(d.Reason) && (p.isOf(d, request, p.flow) || p.isOf(d, reply, p.flow.reverse()))
		}); d != nil {
			s := &scene{place: place, drop: d}
			step := verdict.Amend(s.byKernel(), cause.StepQdiscPings, nil)
			step.Reason, step.KernelReason = step.Reason+s.evidence(), d.Reason
			return p.at(place.Name, step)
		}
	}
	return nil
}

// erratic returns the step for pings that are lost without a pattern.
func (p *Probe) erratic() *overlaydv1.Step {
	to := p.flow.Dst.Addr()
	return p.at(cause.PlacePathTo.Named(to), verdict.Warns(cause.StepRandomLoss, cause.Args{"destination": to}))
}

// locateSize follows one full-size ping.
func (p *Probe) locateSize(ctx context.Context, to netip.Addr, s Size) (Size, error) {
	large, err := p.observer.Aim(p.origin.Path, header.ProtoICMP, p.source, netip.AddrPortFrom(to, 0))
	if err != nil {
		return s, err
	}
	defer large.Close()
	large.size = s.Full
	large.Fire()
	if p.observer.until(ctx, pingTime, large.over) && large.answered {
		return Size{Full: s.Full, Largest: s.Full}, nil
	}
	f := large.judge(outcome{failed: large.failed})
	id, args := cause.StepLargeLost, cause.Args{"size": s.Full, "largest": s.Largest, "reason": f.End.Reason}
	switch {
	case f.Located && verdict.Is(f.End, cause.StepBeyondVeth, cause.StepKernel):
		args["advice"] = f.End.Remedy
	case f.Located:
		id, args["advice"] = cause.StepLargeLostHere, f.End.Remedy
	case f.Exit != nil && f.Exit.Datagram != nil:
		f.Exit.Datagram.Size = s.Full
		id, args["vtep"] = cause.StepLargeLostTunneled, f.Exit.Datagram.To.Addr()
	case f.Exit != nil:
		id = cause.StepLargeLostOutside
	}
	f.End = verdict.Amend(f.End, id, args)
	if f.Exit != nil { // the sizes are the evidence
		f.End.Outcome = api.OutcomeDrops
	}
	s.Lost = &f
	return s, nil
}

// pathMTU returns the size up to which the kernel lets the socket send.
func (p *Probe) pathMTU() int {
	level, option := unix.IPPROTO_IP, unix.IP_MTU
	if p.flow.Dst.Addr().Is6() {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}
	_ = unix.Connect(p.fd, rawip.Sockaddr(p.flow.Dst)) // looks the route up again
	mtu, _ := unix.GetsockoptInt(p.fd, level, option)
	return min(max(mtu, 68), math.MaxUint16)
}

// segmentSize returns the size of the largest packet of a TCP connection, which the server's MSS and a clamp may lower.
func (p *Probe) segmentSize() int {
	info, err := unix.GetsockoptTCPInfo(p.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if p.flow.Protocol != header.ProtoTCP || err != nil || !p.answered {
		return math.MaxUint16
	}
	const timestamps, timestampsLen = 1, 12 // TCPI_OPT_TIMESTAMPS
	return int(info.Snd_mss) + rawip.HeaderLen(p.flow.Dst.Addr()) + header.TCPMinLen + timestampsLen*int(info.Options&timestamps)
}

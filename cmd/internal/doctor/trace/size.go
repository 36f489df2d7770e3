package trace

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/doctor/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Size is the result of a test with full-size packets.
type Size struct {
	Full    int   // in bytes of IP; 0 = the destination answers no ping, so nothing was tested
	Largest int   // that passes; less than Full only if Lost is set
	Lost    *Fate // of a full-size packet

	Loss *overlaydv1.Step // set in place of Lost if a queue, a rate limit or chance loses the pings
}

// pingTime is how long a round of pings waits for its replies, beyond the round-trip time.
const pingTime = 250 * time.Millisecond

// TryFullSize pings the destination of a probe that has arrived, with the largest packet that its connection would send. A path
// passes if it reports its MTU by ICMP, because the sender then adapts. to is the destination after NAT.
func (p *Probe) TryFullSize(ctx context.Context, to netip.Addr) (Size, error) {
	ping, err := p.observer.Aim(p.origin.Path, header.ProtoICMP, p.source, netip.AddrPortFrom(to, 0))
	if err != nil {
		return Size{}, err
	}
	defer ping.Close()
	begin := time.Now()
	if ping.Fire(); !p.observer.until(ctx, 4*pingTime, ping.over) || !ping.answered {
		return Size{}, nil
	}
	wait, small := pingTime+2*time.Since(begin), ipHeaderLen(to)+2*header.ICMPLen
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
		switch s.Largest = round(small, s.Full); {
		case s.Largest == s.Full:
			if s.Loss = ping.queued(); s.Loss != nil {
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
	if s.Loss = ping.queued(); s.Loss != nil {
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
		s.Loss, s.Lost = s.Lost.End, nil
		s.Loss.Check, s.Loss.Decision = verdict.CheckLoss, queueDrops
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

const queueDrops = "a queue drops full-size pings"

// queued returns the step for a qdisc that has dropped the probe's pings or their replies, or nil.
func (p *Probe) queued() *overlaydv1.Step {
	for _, place := range p.observer.places {
		if d := p.dropIn(place, func(d kerneldrops.Drop) bool {
			return kerneldrops.Queue(d.Reason) && (p.isOf(d, request, p.flow) || p.isOf(d, reply, p.flow.reverse()))
		}); d != nil {
			s := &scene{place: place, drop: d}
			step := s.byKernel()
			step.Check, step.Decision, step.Reason, step.KernelReason = verdict.CheckLoss, queueDrops, step.Reason+s.evidence(), d.Reason
			return p.at(place.Name, step)
		}
	}
	return nil
}

// erratic returns the step for pings that are lost without a pattern.
func (p *Probe) erratic() *overlaydv1.Step {
	return p.at("path to "+p.flow.Dst.Addr().String(), verdict.Warns(verdict.CheckLoss, "some pings are lost, and others of the same size pass",
		"that is random loss, congestion or a rate limit, and not an MTU", "run `overlayctl doctor` on both hosts"))
}

// locateSize follows one full-size ping.
func (p *Probe) locateSize(ctx context.Context, to netip.Addr, s Size) (Size, error) {
	large, err := p.observer.Aim(p.origin.Path, header.ProtoICMP, p.source, netip.AddrPortFrom(to, 0))
	if err != nil {
		return s, err
	}
	defer large.Close()
	large.size = s.Full
	if large.Fire(); p.observer.until(ctx, pingTime, large.over) && large.answered {
		return Size{Full: s.Full, Largest: s.Full}, nil
	}
	f := large.judge(outcome{failed: large.failed})
	end, onPath := f.End, f.End.Check == "path"
	end.Check, end.Outcome, end.Decision = verdict.CheckSize, api.OutcomeDrops, fmt.Sprintf("packets of %d bytes are lost, and the largest that passes has %d", s.Full, s.Largest)
	lower := fmt.Sprintf("set the MTU of the containers' network to %d", s.Largest)
	switch {
	case f.Located && onPath:
		end.Remedy = lower + ", or " + end.Remedy
	case f.Located:
		end.Remedy = cmp.Or(end.Remedy, lower)
	case f.Exit != nil && f.Exit.Datagram != nil:
		d := f.Exit.Datagram
		d.Size = s.Full
		end.Reason = fmt.Sprintf("they leave this host intact, and no ICMP error lowers the sender's MTU: the path to %v, or a device on that host, has a smaller MTU or drops fragments", d.To.Addr())
		end.Remedy = fmt.Sprintf("%s, or raise that of the underlay; `overlayctl doctor %v` measures the path and prints the commands", lower, d.To.Addr())
	case f.Exit != nil:
		end.Reason, end.Remedy = "they leave this host intact, and no ICMP error lowers the sender's MTU; a firewall that drops large pings looks the same", lower+", or let the ICMP errors of the narrow hop pass"
	default:
		end.Remedy = lower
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
	_ = unix.Connect(p.fd, sockaddr(p.flow.Dst)) // looks the route up again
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
	return int(info.Snd_mss) + ipHeaderLen(p.flow.Dst.Addr()) + header.TCPMinLen + timestampsLen*int(info.Options&timestamps)
}

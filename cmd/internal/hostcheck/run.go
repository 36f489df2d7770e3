package hostcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// MaxHosts is how many paths one run measures.
const MaxHosts = 64

// Target is a host whose path is measured.
type Target struct {
	Name string
	At   netip.AddrPort // an unfiltered TCP port, open or closed; 0 = try common ports
}

// Resolve reads HOST or HOST:PORT.
func Resolve(ctx context.Context, text string) (Target, error) {
	host, port := strings.Trim(text, "[]"), uint64(0)
	if h, p, err := net.SplitHostPort(text); err == nil {
		if port, err = strconv.ParseUint(p, 10, 16); err != nil || port == 0 {
			return Target{}, fmt.Errorf("%s has no port from 1 to 65535: write HOST or HOST:PORT", printable.Quote(text))
		}
		host = h
	}
	all, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return Target{}, fmt.Errorf("%s does not resolve: check the name, or give the host's IP address", printable.Quote(host))
	}
	if a := all[0].Unmap(); a.IsGlobalUnicast() {
		return Target{host, netip.AddrPortFrom(a, uint16(port))}, nil
	}
	return Target{}, fmt.Errorf("%s is a loopback, link-local or multicast address: give the address of another host", printable.Quote(host))
}

// run is the state of one examination.
type run struct {
	*overlaydv1.DiagnoseResponse
	rules      *firewall.Ruleset // empty without privileges
	privileged bool
	docker     dockerapi.Client
}

func (r *run) add(weight, check, problem, effect, remedy string) {
	r.Findings = append(r.Findings, &overlaydv1.Finding{Weight: weight, Check: check, Problem: problem, Effect: effect, Remedy: remedy, Node: r.Nodes[0]})
}

func (r *run) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// Run examines this host and its paths to the targets. dockerSocket need not exist.
func Run(ctx context.Context, dockerSocket string, targets []Target) (*overlaydv1.DiagnoseResponse, error) {
	name, _ := os.Hostname()
	r := &run{DiagnoseResponse: &overlaydv1.DiagnoseResponse{Nodes: []string{cmp.Or(name, "this host")}}, docker: dockerapi.New(dockerSocket)}
	before, start := hostnet.ReadTracking(), time.Now()
	rules, err := firewall.Read(nil)
	if r.rules, r.privileged = cmp.Or(rules, new(firewall.Ruleset)), err == nil; errors.Is(err, os.ErrPermission) {
		r.note("Left out without root: firewall and NAT rules, MSS clamps, the VXLAN devices of a Swarm, who fills the conntrack table, and probes by TCP.")
	} else if err != nil {
		r.note("Left out: firewall and NAT rules: %v.", err)
	}
	r.mtu(r.paths(ctx, targets))
	r.swarm(ctx)
	if before.Dropped+before.Evicted+before.Collided > 0 { // find out whether they still rise
		loop.Sleep(ctx, time.Second-time.Since(start))
	}
	r.conntrack(ctx, before, hostnet.ReadTracking())
	api.SortFindings(r.Findings)
	return r.DiagnoseResponse, ctx.Err()
}

// paths measures the paths, and returns the narrowest of those that carry less than their devices, or nil.
func (r *run) paths(ctx context.Context, targets []Target) (narrowest *path) {
	if len(targets) == 0 {
		r.note("Left out: the paths to other hosts. `overlayctl doctor HOST` measures one.")
	}
	var probing sync.WaitGroup
	all := make([]path, len(targets))
	for i, t := range targets {
		p := &all[i]
		p.Target = t
		p.Route, p.err = route.Lookup(route.Flow{Dst: t.At.Addr()})
		if p.MTU = min(p.MTU, header.MaxIPPacket); p.err == nil {
			probing.Go(func() { p.measured = measure(ctx, t.At, p.MTU) })
		}
	}
	probing.Wait()
	for _, p := range all {
		switch {
		case p.err != nil:
			r.add(api.WeightLoss, "peer", fmt.Sprintf("there is no route to %s: %v", p.Name, p.err), "", "check the address, and `ip route`")
		case p.size == 0:
			r.add(api.WeightLoss, "peer", p.Name+" answers no probe", "its path cannot be measured", "check that it is up; if it filters ping, run `overlayctl doctor HOST:PORT` as root, with an open TCP port")
		default:
			r.note("The path to %s carries %d bytes, and %s sends %d (measured with %s).", p.Name, p.size, p.Device, p.MTU, p.method)
			if p.size < p.MTU && (narrowest == nil || p.size < narrowest.size) {
				narrowest = &p
			}
		}
	}
	return narrowest
}

type path struct {
	Target
	route.Route
	measured
	err error // of the route
}

package vtep

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/datapath/steer"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// sharedPoll is how often the other VXLAN devices on the port are listed while there are any.
const sharedPoll = 10 * time.Second

// openEndpoint opens the sockets at the local address a.
func (v *VTEP) openEndpoint(a netip.Addr) (*underlay.Endpoint, error) {
	c := underlay.Config{
		Local: a, Port: v.cfg.Underlay.Port, TTL: v.cfg.Underlay.TTL,
		Checksum:  v.cfg.Underlay.Checksum != ChecksumOff || a.Is6(),
		Receivers: v.cfg.Queues * v.lanes(),
		Readers:   v.cfg.Queues,
		GSO:       v.features.on(FeatureUDPGSO),
		GRO:       v.features.on(FeatureUDPGRO),
		Batch:     v.features.on(FeatureUDPBatch),
		Log:       v.log,
		Store:     v.cfg.Store,
		Hint:      v.hint,
	}
	if v.features.on(FeatureSourcePorts) {
		c.Sources, c.SealedSources = sourcePorts, sourcePorts
	}
	e, err := openAtPort(v.port, v.features, c)
	switch {
	case err == nil:
	case errors.Is(err, unix.EADDRINUSE):
		return nil, &HostError{"underlay.port", err}
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return nil, &HostError{"underlay.addresses", fmt.Errorf("no interface of this host has the address %v: correct it, or leave it out to have it derived: %w", a, err)}
	default:
		return nil, fmt.Errorf("opening the underlay: %w", err)
	}
	v.features.missing(FeatureUDPGSO, e.Missing["gso"])
	v.features.missing(FeatureUDPGRO, e.Missing["gro"])
	return e, nil
}

// openAtPort opens an endpoint behind the kernel's VXLAN socket, and falls back to binding the port. It tries the
// kernel's socket even after a failure for another address, because an open endpoint may already hold the port.
func openAtPort(port *steer.Port, f *features, c underlay.Config) (*underlay.Endpoint, error) {
	if port == nil || !f.on(FeatureFastPath) && !port.InUse() {
		return steer.Bind(c, FeatureTunnelGRO+" is off ("+f.whyOff(FeatureTunnelGRO)+")")
	}
	e, why := port.Open(c)
	if why == nil || errors.Is(why, unix.EADDRNOTAVAIL) || errors.As(why, new(*steer.TakenError)) {
		return e, why
	}
	e, err := steer.Bind(c, FeatureTunnelGRO+" does not work ("+why.Error()+")")
	if err == nil {
		f.missing(FeatureTunnelGRO, why)
	}
	return e, err
}

// watchUnknownVNIs notifies wake when datagrams with unknown VNIs have arrived. It polls less often while they keep
// arriving.
func watchUnknownVNIs(ctx context.Context, drops *forward.Drops, wake loop.Signal) {
	var seen uint64
	for pause := reconcileEvery; loop.Sleep(ctx, loop.UntilWhole(time.Now(), pause)); {
		count, _ := drops.Get(forward.VNIUnknown)
		if pause = reconcileEvery; count != seen {
			seen, pause = count, sharedPoll
			wake.Notify()
		}
	}
}

// followSharing keeps track of the other VXLAN devices on the port. wake announces changes of the host's devices, and
// datagrams with unknown VNIs, which may be for a device in another namespace.
func followSharing(ctx context.Context, port *steer.Port, programs *hooks.Set, wake loop.Signal) {
	shared := port.Shared()
	loop.Run(ctx, wake, func() time.Duration {
		begin := time.Now()
		again := port.FindOthers()
		took := time.Since(begin)
		if port.Shared() != shared {
			shared = !shared
			programs.RepairUnderlay(time.Now(), true)
		}
		loop.Sleep(ctx, reconcileShare*took) // FindOthers queries every namespace of the host
		if again {
			return sharedPoll
		}
		return loop.Idle
	})
}

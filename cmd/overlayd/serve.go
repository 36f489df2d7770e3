package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/apiserver/hostbench"
	"github.com/overlayd/overlayd/cmd/internal/discovery/balancer"
	"github.com/overlayd/overlayd/cmd/internal/membership/swarm"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/cmd/overlayd/metrics"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/fdstore"
	"github.com/overlayd/overlayd/internal/handover"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy/coverage"
	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/internal/vxlans"
	"github.com/overlayd/overlayd/internal/watchdog"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// tunnel is a VTEP, as the daemon uses it.
type tunnel interface {
	view
	agent.VTEP
	SetAddresses([]netip.Addr) error
	SetScope(*route.Scope)
	Run(context.Context) error
	Close() error
}

// view is the diagnostic interface of a VTEP.
type view interface {
	metrics.Source
	HasNetwork(name string) bool
	// FDB is sorted by MAC. The error wraps vtep.ErrNoNetwork.
	FDB(network string) ([]vtep.FDBEntry, error)
	Drops() []vtep.DropCount
	Samples(after uint64) []vtep.DropSample
	TestPaths(context.Context)
	Capture(context.Context, vtep.CaptureConfig, func(vtep.Captures) error) error
}

// scraped is the source of the metrics.
type scraped struct {
	*late
	member *member // nil without a control plane
}

// Health implements metrics.Member.
func (s scraped) Health() (controlplane.Health, bool) {
	if s.member == nil {
		return controlplane.Health{}, false
	}
	return s.member.cp.Health()
}

// DNSRefusals is read by package metrics.
func (s scraped) DNSRefusals() map[string]uint64 {
	if s.member == nil {
		return nil
	}
	return s.member.agent.DNS.Refusals()
}

// PolicyGaps is read by package metrics.
func (s scraped) PolicyGaps() []coverage.Gap {
	if s.member == nil {
		return nil
	}
	return s.member.policies.Coverage(context.Background(), false).Gaps // its requests have time limits
}

// failure marks an error as caused by the host, not the configuration, even though it cites a position in the file.
type failure struct{ err error }

func (e failure) Error() string { return e.err.Error() }
func (e failure) Unwrap() error { return e.err }

// serve starts the daemon, forwards until a signal or an error, and shuts down.
func serve(ctx context.Context, cfg *config.Config, sys system, log *slog.Logger) (err error) {
	store, err := fdstore.Open(log)
	if err != nil {
		return err
	}
	defer func() {
		// After a failure the next process starts afresh, unless it is the former daemon, which has worked with these descriptors.
		if !handover.OnTrial() {
			store.Prune("")
		}
	}()
	interval, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		return err
	}
	dog := watchdog.New(interval, log)
	// From here on, a signal causes a graceful shutdown, even during startup.
	ctx, stop := untilSignal(ctx, store)
	defer stop()

	// Acquire exclusive resources first, so that a second daemon on this host exits before it touches a device.
	sock, err := api.ListenStored(cfg.Socket, store)
	if err != nil {
		return failure{cfg.At("socket", err)}
	}
	defer func() { err = errors.Join(err, sock.Close()) }()
	var scrape *metrics.Server
	if cfg.Metrics != "" {
		scrape, err = metrics.Listen(cfg.Metrics)
		if err != nil {
			return failure{cfg.At("metrics", err)}
		}
		defer scrape.Close()
	}
	facts, err := sys.facts()
	if err != nil {
		return err
	}
	tunCfg := vtepConfig(cfg, log)
	tunCfg.Store, tunCfg.Watchdog = store, dog
	if sys.host != nil {
		tunCfg.Rules = ruleset.New(log)
		defer func() { err = errors.Join(err, tunCfg.Rules.Close()) }()
	}
	defer func() {
		if cfg.DataDir == "" && !store.Restarting() {
			_ = os.Remove(tunCfg.PathsFile) // there may be none
			_ = os.Remove(historyFile(cfg))
		}
	}()
	tun, err := newLate(tunCfg, sys, facts.HasAddress)
	if err != nil {
		if at, ok := errors.AsType[*vtep.ConfigError](err); ok {
			return cfg.At(at.Field, at.Err)
		}
		if at, ok := errors.AsType[*vtep.HostError](err); ok {
			return failure{cfg.At(at.Field, at.Err)}
		}
		return err
	}
	defer func() { err = errors.Join(err, tun.shut()) }()
	member, err := newMember(cfg, tun, log)
	dataErr, badData := errors.AsType[*controlplane.DataError](err)
	switch {
	case err != nil && handover.OnTrial():
		store.Restart() // the former daemon can read its data
		return failure{cfg.At("data_dir", err)}
	case badData: // static networks do not need the cluster, and the operator needs the API
		log.Error("this host stays out of its cluster until you repair that and restart overlayd; containers keep their interfaces", "error", dataErr)
	case err != nil:
		return failure{cfg.At("data_dir", err)}
	}
	if member == nil {
		newUplinks(cfg, nil, tun, nil, log)
	}
	if err := tun.uplinks.Refresh(); err != nil {
		return err
	}
	if member != nil {
		if sys.host != nil {
			member.routes = newClusterRules(tunCfg.Rules, cfg, member.cp, log)
			member.balancer = balancer.New(member.cp, member.agent, tunCfg.Rules, log)
			member.balancer.MembershipLost = member.routes.former != nil
			member.forward = newForwardChain(member.cp, member.agent, cfg.DataDir, log)
		}
		member.docker, err = newDockerEngine(cfg, member, tun, store, log)
		if err != nil {
			return failure{cfg.At("docker.plugin", err)}
		}
		defer member.docker.close()
		member.followSwarm(cfg, log)
	} else if sys.host != nil && !badData {
		newClusterRules(tunCfg.Rules, cfg, nil, log) // the peers of static networks never change
	}

	version := api.BuildVersion()
	shown := newNode(cfg.Node, version, tun, member)
	shown.history = newHistory(cfg, tun, member, version.Version, log)
	shown.uplinks, shown.store, shown.engine = tun.uplinks, store, cfg.Docker.Engine
	if member != nil {
		member.cp.SetReporter(shown.reportForPeer)
		member.cp.SetFigures(shown.statistics)
		member.cp.SetFlows(shown.flows)
		member.cp.SetLister(shown.listForPeer)
		member.cp.SetCapturer(shown.captureForPeer)
	}
	if sys.host != nil {
		shown.host = sys.host(hostnet.Config{
			CurrentPort: func() uint16 { return tun.Status().Port }, Clamp: cfg.ClampMSS, Log: log,
			Addresses: func() []netip.Addr { return tun.Status().Addresses },
			OtherVNIs: func(port uint16) []uint32 { return vxlans.VNIs(foreignDevices(port, log)) },
		})
		defer func() { err = errors.Join(err, shown.host.Close()) }()
		shown.losses = shown.newLossMonitor(cfg.Disable)
		if member != nil && member.docker != nil {
			member.docker.host = shown.host
		}
	}
	server, err := api.NewServer(shown, member.service(), log)
	if err != nil {
		return err
	}
	if badData {
		server.WithoutCluster(dataErr)
	}
	if member != nil {
		bench := hostbench.New(member.cp, func() hostbench.VTEP { return tun.now() }, log)
		server.WithBench(bench)
		server.WithPolicy(member.policies)
		server.WithSwarm(swarmService{swarm.Service{Follower: member.swarm}, member.protection()})
		member.cp.SetBenchReceiver(bench.Receive)
		tun.closing = bench.End
		context.AfterFunc(ctx, bench.End) // its stream would delay the stop
		defer bench.End()
	}
	registry, err := metrics.NewRegistry(scraped{tun, member}, metrics.Build{Version: version.Version, Revision: version.Revision})
	if err != nil {
		return fmt.Errorf("register the metrics: %w", err)
	}

	group, ctx := errgroup.WithContext(ctx)
	// The API stops first, because requests in flight need the other parts. Forwarding stops last, to keep the pause
	// short.
	rest, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	forwarding, endForwarding := context.WithCancel(context.WithoutCancel(ctx))
	defer endForwarding()
	start := func(ctx context.Context, name string, run func(context.Context) error) {
		group.Go(func() error {
			err := run(ctx)
			switch {
			case ctx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)):
				return nil
			case err == nil:
				return fmt.Errorf("%s ended by itself", name)
			default:
				return err
			}
		})
	}
	// The workers start only when all networks are known. Until then packets wait in the TAPs and sockets.
	ready := func() {
		if member != nil && sys.endForwarding != nil {
			// A host whose data directory was removed must not go on forwarding for its former cluster.
			if _, inCluster := member.cp.Health(); !inCluster {
				if err := sys.endForwarding(); err != nil {
					log.Warn("cannot stop the BPF programs of an earlier process, which forward by outdated tables", "error", err)
				}
			}
		}
		start(forwarding, "vtep", tun.Run)
		start(ctx, "history", func(ctx context.Context) error { shown.history.Run(ctx); return nil })
		if shown.host != nil {
			start(rest, "rules", func(ctx context.Context) error { tunCfg.Rules.Run(ctx); return nil })
			start(rest, "host", func(ctx context.Context) error { return shown.host.Run(ctx, tun.moved) })
			start(rest, "drops", func(ctx context.Context) error { shown.losses.Run(ctx); return nil })
		}
		start(ctx, "api", func(ctx context.Context) error {
			defer end()
			return server.Serve(ctx, sock)
		})
		if scrape != nil {
			start(rest, "metrics", func(ctx context.Context) error { return scrape.Serve(ctx, registry, log) })
		}
		if ctx.Err() != nil {
			return
		}
		networks := tun.Networks()
		log.Info("ready", readyAttrs(cfg, tun.Status(), networks, scrape, version.Version)...)
		notifySystemd(sys, log, daemon.SdNotifyReady+"\nSTATUS="+strconv.Itoa(len(networks))+" networks")
		if member != nil && member.agent.DNS.Fronts != nil {
			member.agent.DNS.Fronts.Wait(ctx, "") // they take their sockets from the store
		}
		store.Prune("")
		if err := sys.relax(); err != nil {
			log.Info("cannot relax the timer of the Go runtime; the daemon uses more CPU time when idle", "error", err)
		}
	}
	start(rest, "underlay", tun.uplinks.Run)
	start(rest, "control plane", func(ctx context.Context) error {
		defer endForwarding()
		if member != nil {
			return member.Run(ctx, dog, ready)
		}
		ready()
		<-ctx.Done()
		return nil
	})
	group.Go(func() error { dog.Run(ctx, func() { notifySystemd(sys, log, daemon.SdNotifyWatchdog) }); return nil })
	<-ctx.Done()
	stop()
	log.Info("stopping", "cause", context.Cause(ctx))
	notifySystemd(sys, log, daemon.SdNotifyStopping)
	return group.Wait()
}

// notifySystemd sends a state to the service manager, if there is one. A failure is only logged.
func notifySystemd(sys system, log *slog.Logger, state string) {
	if err := sys.notify(state); err != nil {
		log.Warn("cannot notify the service manager", "error", err)
	}
}

// readyAttrs returns the attributes of the "ready" log message.
func readyAttrs(cfg *config.Config, st vtep.Status, all []vtep.NetworkStatus, scrape *metrics.Server, version string) []any {
	var locals, networks, off []string
	for _, a := range st.Addresses {
		locals = append(locals, net.JoinHostPort(a.String(), strconv.Itoa(int(st.Port))))
	}
	for _, n := range all {
		if n.Sandbox == "" { // a cluster may have a thousand
			networks = append(networks, fmt.Sprintf("%s(vni %v, device %s, mtu %d, peers %d)", n.Name, n.VNI, n.Device, n.MTU, len(n.Peers)))
		}
	}
	for _, f := range st.Features {
		if !f.On {
			off = append(off, fmt.Sprintf("%s(%s)", f.Name, f.Reason))
		}
	}
	attrs := []any{
		"node", cfg.Node, "version", version, "underlay", strings.Join(locals, ","),
		"networks", strings.Join(networks, " "), "socket", cfg.Socket,
	}
	if n := len(all) - len(networks); n > 0 {
		attrs = append(attrs, "cluster_networks", n)
	}
	if scrape != nil {
		attrs = append(attrs, "metrics", scrape.Addr())
	}
	if len(off) > 0 {
		attrs = append(attrs, "off", strings.Join(off, " "))
	}
	return attrs
}

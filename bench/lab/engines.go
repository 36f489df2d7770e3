package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/testbed"
)

func hasEngines(sc *testbed.Scenario) bool {
	return sc.Story == testbed.Swarm || sc.Story == testbed.SwarmMove
}

// publicAddress is where the other hosts reach a host.
func publicAddress(h *testbed.Host) netip.Addr {
	return cmp.Or(h.Spec().Floating.Addr, h.Underlay()[0].Addr())
}

// newEngines prepares a Docker engine for each host and adds it to overlayd's configuration. formSwarm starts them
// later.
func newEngines(sc *testbed.Scenario, o *testbed.Options) (map[string]*engine.Engine, error) {
	if !hasEngines(sc) {
		return nil, nil
	}
	if os.Geteuid() != 0 {
		return nil, fmt.Errorf("%s runs real Docker engines, which need root: run it with sudo", sc.Name)
	}
	if err := engine.Missing(); err != nil {
		return nil, fmt.Errorf("%s runs real Docker engines: %w", sc.Name, err)
	}
	all := map[string]*engine.Engine{}
	o.Config = map[string]string{}
	var options []engine.Option
	if sc.Story == testbed.SwarmMove {
		options = append(options, engine.Bridge)
	}
	for _, h := range sc.ClusterHosts() {
		e, err := engine.New(options...)
		if err != nil {
			return nil, errors.Join(err, closeEngines(all))
		}
		all[h.Name] = e
		o.Config[h.Name] = fmt.Sprintf("docker:\n  plugin: %s\n  engine: %s\n", e.Plugin(), e.Socket())
	}
	return all, nil
}

func closeEngines(all map[string]*engine.Engine) error {
	var group errgroup.Group
	for _, e := range all {
		group.Go(e.Close)
	}
	return group.Wait()
}

// docker runs a command on a host, and shows it.
func (d *demo) docker(ctx context.Context, h *testbed.Host, args ...string) (string, error) {
	line := "docker " + strings.Join(args, " ")
	if before, _, found := strings.Cut(line, " --token "); found {
		line = before + " --token TOKEN ..."
	}
	if before, _, found := strings.Cut(line, " busybox mkdir"); found {
		line = before + " '...; httpd -h /www'"
	}
	printCommand(d.Page, time.Since(d.start), h.Name(), line)
	return d.engines[h.Name()].Run(ctx, nil, args...)
}

// formSwarm starts the engines and makes a Swarm of them.
func (d *demo) formSwarm(ctx context.Context, hosts []*testbed.Host, options ...string) error {
	group, starting := errgroup.WithContext(ctx)
	for _, h := range hosts {
		printCommand(d.Page, time.Since(d.start), h.Name(), "dockerd")
		group.Go(func() error { return d.engines[h.Name()].Start(starting, h) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	first := hosts[0]
	at := publicAddress(first).String()
	if _, err := d.docker(ctx, first, append([]string{"swarm", "init", "--advertise-addr", at}, options...)...); err != nil {
		return err
	}
	token, err := d.engines[first.Name()].Run(ctx, nil, "swarm", "join-token", "--quiet", "worker")
	if err != nil {
		return err
	}
	for _, h := range hosts[1:] {
		if _, err := d.docker(ctx, h, "swarm", "join", "--advertise-addr", publicAddress(h).String(), "--token", token, at); err != nil {
			return err
		}
	}
	return nil
}

//go:build stock

package swarm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/rig"
)

// pathsFile has a proxy on h1, and a server on h2 that has another name on each of Docker's networks.
//
// The health check keeps connections away from a task until it listens. Emulation needs seconds for each check, and for each change of
// a balancer. So a task ignores its stop signal, and serves until it is killed.
const pathsFile = `version: "3"
x-task: &task
  image: shop
  healthcheck: {test: [CMD, /bin/busybox, test, -e, /tmp/pid], timeout: 60s, start_period: 120s, %s}
  stop_signal: SIGCONT
  stop_grace_period: 8s
services:
  proxy:
    <<: *task
    command: [/serve, paths]
    environment: ["UPSTREAMS=plain:80 secret:80"]
    networks: [plain, secret]
    ports: ["8080:80"]
    deploy:
      placement: {constraints: [node.hostname == h1]}
      update_config: {order: start-first, monitor: 500ms}
  server:
    <<: *task
    command: [/serve, api]
    networks: {plain: {aliases: [plain]}, secret: {aliases: [secret]}}
    ports: ["8081:80"]
    deploy:
      placement: {constraints: [node.hostname == h2]}
      update_config: {order: start-first, monitor: 500ms}
networks:
  plain: {}
  secret: {driver_opts: {encrypted: ""}}
`

// checkIntervals returns the rest of the health check. From Docker 25 on, the checks can end with the first that passes.
func checkIntervals(h *host) string {
	if h.engineOlderThan(25, 0, 0) {
		return "interval: 12s"
	}
	return "start_interval: 2s, interval: 1h"
}

// silentHop carries 1450 bytes between the hosts, and sends no ICMP. Like a VPN's gateway, it clamps the MSS of the connections that
// it can see. Those inside VXLAN and ESP are hidden from it. br_netfilter, which Docker loads, would skip a chain of priority 0.
const silentHop = `table bridge hop {
	chain f {
		type filter hook forward priority filter
		tcp flags syn tcp option maxseg size > 1410 tcp option maxseg size set 1410
		ip protocol esp counter
		ip length > 1450 drop
	}
}`

// path is one way in which a response gets from h2 to h1.
type path struct{ name, url string }

func dockersPaths() []path {
	return []path{
		{"a service address", "http://192.0.2.1:8080/plain"},
		{"the routing mesh", "http://192.0.2.1:8081"},
		{"an encrypted overlay", "http://192.0.2.1:8080/secret"},
	}
}

// get requests the file small or large.
func (p path) get(file string, timeout time.Duration) error {
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Get(p.url + "/" + file)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	n, err := io.Copy(io.Discard, res.Body)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK || file == "large" && n != largeSize {
		return fmt.Errorf("%s, with %d bytes", res.Status, n)
	}
	return nil
}

// onEachPath calls check for all paths at once, and reports its errors.
func onEachPath(t *testing.T, when string, check func(path) error) {
	t.Helper()
	var all sync.WaitGroup
	for _, p := range dockersPaths() {
		all.Go(func() {
			if err := check(p); err != nil {
				t.Errorf("%s, %s: %v", when, p.name, err)
			}
		})
	}
	all.Wait()
}

// keepsServing requests large responses on each path while change runs, and once more afterwards. A request takes seconds here, so one
// may be under way when its task ends or its port changes hands. The next one on that path has to succeed, and so does the last.
func keepsServing(t *testing.T, when string, change func()) {
	t.Helper()
	began := time.Now()
	changing, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	load.Go(func() {
		onEachPath(t, when, func(p path) error {
			var outages []error
			var previous error
			requests, failures := 0, 0
			for last := false; !last; requests++ {
				<-time.After(4 * time.Second) // more load would starve the daemons
				last = changing.Err() != nil
				sent := time.Since(began)
				err := p.get("large", slowAnswer)
				if err != nil {
					failures++
					t.Logf("%s, %s, at %.0f s: %v", when, p.name, sent.Seconds(), err)
				}
				if err != nil && (previous != nil || last) {
					outages = append(outages, fmt.Errorf("it does not serve at %.0f s: %w", sent.Seconds(), err))
				}
				previous = err
			}
			t.Logf("%s, %s: %d of %d requests failed", when, p.name, failures, requests)
			return errors.Join(outages...)
		})
	})
	change()
}

// TestDockersPaths has what needs IPVS and ESP: Docker's service addresses, its routing mesh and its encrypted overlays.
//
//test:docker
func TestDockersPaths(t *testing.T) {
	s := newShop(t, 1)
	h1, h2 := s.hosts[0], s.create(2)
	h2.Sh("docker import %s/shop.tar shop", s.dir)
	for _, h := range s.hosts {
		h.Sh("ip link set eth0 mtu 1500")
	}
	rig.Sh(t, "nft '%s'", silentHop)
	defer rig.Sh(t, "nft delete table bridge hop")
	s.join(h2)
	s.write("paths.yaml", fmt.Sprintf(pathsFile, checkIntervals(h1)))
	s.deployStack("paths")
	s.converged()
	for _, p := range dockersPaths() {
		rig.Await(t, "a small response by "+p.name, func() error { return p.get("small", 5*time.Second) })
	}
	rig.Sh(t, "nft list table bridge hop | grep 'esp counter packets [1-9]'")
	onEachPath(t, "without protection", func(p path) error {
		if err := p.get("large", 15*time.Second); !os.IsTimeout(err) {
			return fmt.Errorf("a large response does not hang; its error is %v", err)
		}
		return p.get("small", slowAnswer)
	})

	// The servers get no route MTU from h1, so only its clamp can help at first.
	for _, h := range s.hosts {
		h.Sh("overlayctl docker protect | grep 'path MTU is 1450'")
		onEachPath(t, "after protect on "+h.Name, func(p path) error { return p.get("large", slowAnswer) })
	}
	if t.Failed() {
		return
	}

	original := s.specs()
	keepsServing(t, "during setup", func() {
		s.setUpAll()
		s.awaitPlan()
	})
	keepsServing(t, "during the migration", func() {
		s.migration(h1, "--yes --parallel 1", "0", "All tasks answer on paths_plain-overlayd", "All tasks answer on paths_secret-overlayd")
	})
	networks := h1.Sh("overlayctl network ls --format '{{.DockerName}} {{.Encrypted}}'")
	if !strings.Contains(networks, "paths_secret-overlayd true") {
		t.Errorf("the twin of the encrypted overlay is not encrypted:\n%s", networks)
	}
	keepsServing(t, "during the rollback", func() { s.migration(h1, "--yes --parallel 1 --rollback", "0") })
	s.isAsBefore(original)
}

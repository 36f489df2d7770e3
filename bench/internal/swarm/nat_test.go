//go:build e2e

package swarm

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/internal/lab/natsite"
)

// withWorkersBehindNAT is an option of newSwarm. h2 and h3 then have no direct path, and the same private address.
func withWorkersBehindNAT(s *swarm) {
	s.nat = map[int]natsite.Kind{2: natsite.KeepPorts, 3: natsite.RandomPorts}
}

// TestSwarmBehindNAT runs a service on a worker behind NAT. Its clients are on the manager, and behind another NAT.
//
//test:docker
func TestSwarmBehindNAT(t *testing.T) {
	s := newSwarm(t, withWorkersBehindNAT)
	s.setUp()
	h1, h2 := s.hosts[0], s.add(2)
	s.add(3)
	const create = "service create --detach --no-resolve-image --network shop --stop-signal KILL "
	s.docker("network create --driver overlayd:swarm shop")
	s.docker(create + "--name web --constraint node.hostname==h2 --publish 8080:80 box busybox httpd -f -h /bin")
	s.docker(create + "--name client --mode global box busybox sleep 1d")
	for _, h := range s.hosts {
		h.Until("docker exec $(docker ps -qf name=client) busybox timeout 5 busybox wget -qO- http://web/busybox | cmp - %s/image/bin/busybox", s.dir)
	}
	h2.Sh("overlayctl peers -o json | grep relayed")
	rig.Await(t, "the routing mesh", func() error {
		_, err := rig.Try("timeout 5 busybox wget -qO /dev/null http://" + h1.address() + ":8080/busybox")
		return err
	})

	if out := h2.Sh("%s 2>&1", s.setup); !strings.Contains(out, "--encrypt-networks") {
		t.Errorf("setup does not warn of clear text: %s", out)
	}
	h2.Until("overlayctl doctor | tr -s '\\n ' ' ' | grep 'swarm-ingress have members on both sides of the public internet'")
}

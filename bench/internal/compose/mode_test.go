//go:build e2e

package compose

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/internal/lab/natsite"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// site has a new host, one that has two projects on Docker's bridge, and one behind NAT that runs no container of any project.
type site struct {
	bed               *bed
	fresh, used, home *host
}

func newSite(t *testing.T) site {
	b := newBed(t)
	s := site{bed: b, fresh: b.dockerHost("nginx"), used: b.dockerHost("nginx"), home: b.boot()}
	s.used.Sh("docker network create wiki; docker network create blog; docker run --detach --name blog --network blog nginx")
	_, err := s.home.ConnectBehindNAT(b.lan, s.home.number, natsite.KeepPorts)
	linktest.Must(t, err)
	s.home.StartDocker("")
	s.home.Sh("docker network create docker_gwbridge") // as a former Swarm leaves it
	for _, h := range s.hosts() {
		b.setUp(h)
	}
	return s
}

func (s site) hosts() []*host { return []*host{s.fresh, s.used, s.home} }

func (s site) in(t *testing.T) site { return site{s.bed, s.fresh.in(t), s.used.in(t), s.home.in(t)} }

// twoServices returns a project with the services db and app. network has the settings of its network beside the driver.
//
// The services keep their grace period. With one of 0 s, Docker can handle the exit of a process that obeys SIGTERM twice, and then takes
// the network from the restarted container.
func (s site) twoServices(name, network string) project {
	return s.fresh.newProject(name, fmt.Sprintf(`
version: "2.4"
services:
  db: {image: nginx, restart: always, cap_add: [NET_ADMIN]}
  app: {image: nginx, restart: always}
networks:
  default: {driver: overlayd, %s}
`, network))
}

// spread starts db on the first host and app on the second, with no wait in between.
func (s site) spread(p project) {
	s.fresh.up(p, "db")
	s.used.up(p, "app")
}

// stop removes a project and waits until no host has a trace of its network.
func (s site) stop(p project, subnet string) {
	s.used.compose(p, "down")
	s.fresh.compose(p, "down")
	for _, h := range s.hosts() {
		h.Until("! docker network inspect %s && ! ip route show table all | grep -F %s", p.network(), subnet)
	}
}

// fetch is the command that gets nginx's page.
func fetch(address string) string { return "busybox timeout 2 busybox wget -qO- http://" + address }

// refused fails the test if a command succeeds, or if its output does not match.
func (h *host) refused(pattern, format string, args ...any) []string {
	h.t.Helper()
	out, err := h.Try(format, args...)
	found := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if err == nil || found == nil {
		h.t.Fatalf("%s: %s ends with %v, and prints:\n%s\nwant a failure with %s", h.Name, fmt.Sprintf(format, args...), err, out, pattern)
	}
	return found
}

func (h *host) containerAddress6(name string) string {
	h.t.Helper()
	return h.Sh("docker inspect --format '{{range .NetworkSettings.Networks}}{{.GlobalIPv6Address}}{{end}}' %s", name)
}

// TestBridgeMode combines the option overlayd.mode=bridge with the other features.
//
//test:docker
func TestBridgeMode(t *testing.T) {
	s := newSite(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T, site)
	}{
		{"subnet", subnetSuitsAllHosts},
		{"encrypted with IPv6", encryptedWithIPv6},
		{"internal", internalStaysClosed},
		{"policy", policyCoversHosts},
		{"names without the option", namesWithoutTheOption},
		{"restarts", outlastsRestarts},
		{"Swarm", swarmRefuses},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(t, s.in(t)) }) {
			return // the later steps would meet its leftovers
		}
	}
}

// The first engine picks the subnet that the second host's project has.
func subnetSuitsAllHosts(t *testing.T, s site) {
	const option = "driver_opts: {overlayd.mode: bridge}"
	taken := s.used.Sh("docker network inspect --format '{{(index .IPAM.Config 0).Subnet}}' blog")
	fix := s.fresh.refused(regexp.QuoteMeta(taken)+".* on host h2: .*`(ipam: .*\"(.*)\".*)`", "%s up --detach db", s.twoServices("shop", option).command())
	s.fresh.Sh("overlayctl cluster inspect | grep 'cluster version  7'")

	// The first such network raises the cluster version. That needs all nodes, but no manager's host.
	const create = "docker network create --driver overlayd --opt overlayd.mode=bridge --subnet 10.80.0.0/24 first"
	home := s.bed.members[2]
	linktest.Must(t, home.daemon.Stop())
	s.used.refused("down or run an older release: h3;", create)
	home.startDaemon()
	s.used.Until(create)
	s.used.Sh("docker run --rm --network first nginx true; docker network rm first")
	s.fresh.Sh("overlayctl cluster inspect | grep 'cluster version  8'")

	// The second round finds the routes of the first on their way out.
	p := s.twoServices("shop", option+", "+fix[1])
	for range 2 {
		s.spread(p)
		s.used.Until("docker exec %s %s", p.container("app"), fetch("db"))
		s.used.compose(p, "down")
		s.fresh.compose(p, "down")
	}
	s.stop(p, fix[2])
}

func encryptedWithIPv6(t *testing.T, s site) {
	p := s.twoServices("safe", `driver_opts: {overlayd.mode: bridge, encrypted: ""}, enable_ipv6: true,
    ipam: {config: [{subnet: 10.81.0.0/24}, {subnet: "fd00:81::/64"}]}`)
	s.spread(p)
	db, app := p.container("db"), p.container("app")
	addresses := func() []string {
		return []string{
			s.fresh.containerAddress(db), "[" + s.fresh.containerAddress6(db) + "]",
			s.used.containerAddress(app), "[" + s.used.containerAddress6(app) + "]",
		}
	}
	before := addresses()
	for _, h := range s.hosts() {
		for _, address := range before {
			h.Until("%s", fetch(address))
		}
		h.Sh("ip route show table 110999 | grep 10.81.0.0/24") // without its interface, the host would not send in clear text
		if forwards := h.Sh("sysctl -n net.ipv6.conf.all.forwarding"); h == s.home && forwards != "0" {
			t.Errorf("%s has turned IPv6 forwarding on", h.Name)
		}
	}
	app6 := s.used.containerAddress6(app)
	s.fresh.Until("docker exec %s nslookup -type=aaaa app | grep -F %s", db, app6)
	s.fresh.Sh("docker exec %s nslookup %s | grep -F %s.%s", db, app6, app, p.network())
	s.fresh.Sh("overlayctl network inspect %s | grep -E '^encrypted +yes'", p.network())

	// The host has a route into the network, but a container of another network must not use it.
	s.used.refused("", "docker exec blog %s", fetch(before[2]))
	s.used.Until("overlayctl drops | grep not_published")

	s.used.compose(p, "restart app")
	if after := addresses(); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("a restart has changed the addresses %v to %v", before, after)
	}
	s.stop(p, "10.81.0.0/24")
}

// As on Docker's internal bridge, the hosts reach the containers. A container that routes through a host gets no further.
func internalStaysClosed(_ *testing.T, s site) {
	p := s.twoServices("inner", "driver_opts: {overlayd.mode: bridge}, internal: true, ipam: {config: [{subnet: 10.82.0.0/24}]}")
	s.spread(p)
	db := p.container("db")
	s.fresh.Until("docker exec %s %s", db, fetch("app"))
	for _, h := range s.hosts() {
		h.Until("%s", fetch(s.fresh.containerAddress(db)))
	}
	s.fresh.Sh("test $(cat /proc/sys/net/ipv4/conf/ovh-*/route_localnet) = 0")
	s.fresh.refused("keeps its address", "overlayctl endpoint rm %[1]s $(overlayctl endpoint ls %[1]s | awk '/ovh-/ { print $1 }')", p.network())
	// Docker's own rules would drop the packets too, but a host need not have those.
	s.fresh.Sh("iptables -I DOCKER-USER -j ACCEPT")
	defer s.fresh.Sh("iptables -D DOCKER-USER -j ACCEPT")
	s.bed.lan.Sh("nft 'table ip seen { chain in { type filter hook input priority 0; ip saddr 10.82.0.0/24 counter; }; }'")
	own := s.fresh.Sh(`ip -brief address | grep -oE '10\.82\.0\.[0-9]+'`)
	s.fresh.Sh("docker exec %s ip route add default via %s", db, own)
	s.fresh.refused("100% packet loss", "docker exec %s ping -c 1 -W 1 %s", db, rig.Gateway)
	s.fresh.Until("overlayctl drops | grep other_network")
	s.bed.lan.Sh("nft list table ip seen | grep 'packets 0 '")
	s.stop(p, "10.82.0.0/24")
}

func policyCoversHosts(_ *testing.T, s site) {
	s.fresh.Sh(`docker network create --driver overlayd --opt overlayd.mode=bridge --subnet 10.83.0.0/24 guarded
		docker run --detach --name for-api --network guarded --label overlayd.policy.ingress=api:80 nginx
		docker run --detach --name for-hosts --network guarded --label overlayd.policy.ingress=hosts:80 nginx`)
	s.used.Sh("docker run --detach --name api --network guarded nginx")
	s.used.Until("docker exec api %s", fetch("for-api"))
	s.used.refused("", "docker exec api %s", fetch(s.fresh.containerAddress("for-hosts")))
	for _, h := range []*host{s.fresh, s.home} {
		h.Until("%s", fetch(s.fresh.containerAddress("for-hosts")))
		h.refused("", "%s", fetch(s.fresh.containerAddress("for-api")))
	}
	s.fresh.Sh("overlayctl policy list -o json >gaps; grep -q for-hosts gaps; ! grep host_route gaps")
	s.used.Sh("docker rm --force api")
	s.fresh.Sh("docker rm --force for-api for-hosts; docker network rm guarded")
}

// A network of overlayctl has no service addresses, and one of Docker without the option keeps them. The second gets the subnet that the
// first engine picks, which must not be that of any docker_gwbridge.
func namesWithoutTheOption(t *testing.T, s site) {
	s.used.Sh("docker network inspect --format '{{(index .IPAM.Config 0).Gateway}}' docker_gwbridge | grep -F 172.") // scripts read it
	s.fresh.Sh("overlayctl network create blue; docker network create --driver overlayd green")
	for network, addresses := range map[string]int{"blue": 2, "green": 1} {
		for _, h := range []*host{s.fresh, s.used} {
			h.Until("docker network inspect %s", network)
			h.Sh("docker run --detach --name %[1]s-%[2]s --network %[1]s --network-alias web nginx", network, h.Name)
		}
		s.home.Until("docker network inspect %s", network)
		local, remote := network+"-h1", network+"-h2"
		id := s.used.Sh("docker exec %s hostname", remote)
		s.fresh.Sh("docker exec %s nslookup -type=a %s | grep -F %s", local, id, s.used.containerAddress(remote))
		s.fresh.Sh("docker exec %s nslookup %s | grep -F %s.%s", local, s.used.containerAddress(remote), remote, network)
		answer := s.fresh.Sh("docker exec %s nslookup -type=a web", local)
		if got := strings.Count(answer, "Name:"); got != addresses {
			t.Errorf("on %s, web has %d addresses, want %d:\n%s", network, got, addresses, answer)
		}
		if listing := s.fresh.Sh("overlayctl endpoint ls %s -o json", network); strings.Contains(listing, id) {
			t.Errorf("the listing has the short ID %s:\n%s", id, listing)
		}
		s.used.Sh("docker rm --force %s", remote)
		s.fresh.Sh("docker rm --force %s", local)
	}
	s.fresh.refused("blue of the cluster is not in bridge mode",
		"docker network create --driver overlayd --ipam-driver overlayd --ipam-opt network=blue --opt overlayd.mode=bridge second-name")
	s.fresh.Sh("overlayctl network rm blue; docker network rm green")
}

func outlastsRestarts(t *testing.T, s site) {
	p := s.twoServices("lasting", "driver_opts: {overlayd.mode: bridge}, ipam: {config: [{subnet: 10.84.0.0/24}]}")
	s.spread(p)
	db, app := p.container("db"), p.container("app")
	used := s.bed.members[1] // its daemon and its boot have to outlast this step
	works := func(after string) {
		t.Log("after", after)
		s.used = used.in(t)
		s.used.Until("docker exec %s %s", app, fetch("db"))
		s.fresh.Until("docker exec %s %s", db, fetch(s.used.Sh("docker exec %s hostname", app)))
		s.fresh.Until("docker exec %s nslookup %s | grep -F %s.%s", db, s.used.containerAddress(app), app, p.network())
		for _, h := range s.hosts() {
			h.Until("%s; %s", fetch(s.fresh.containerAddress(db)), fetch(s.used.containerAddress(app)))
		}
		s.used.Sh("docker exec %s ip route | grep 255.255.255.255", app)
	}
	works("the start")
	// With a container of another runtime, doctor looks for rules against egress at the end. This network needs none.
	s.fresh.Sh("ip netns add other; overlayctl endpoint add %s --netns other", p.network())
	s.fresh.Sh("! ip -n other route | grep default")
	address := s.used.containerAddress(app)

	linktest.Must(t, used.daemon.Stop())
	used.startDaemon()
	works("a restart of the daemon")

	used.Sh("docker rm --force blog")
	used.StopDocker()
	used.StartDocker("")
	works("a restart of the engine")

	used.PowerOff()
	linktest.Must(t, used.PowerOn(), used.Connect(s.bed.lan, used.number))
	used.startDaemon()
	used.StartDocker("")
	s.bed.atEnd.Renew()
	works("a power cut")
	if now := s.used.containerAddress(app); now != address {
		t.Errorf("the container's address has changed from %s to %s", address, now)
	}
}

func swarmRefuses(_ *testing.T, s site) {
	s.fresh.Sh(`docker swarm init --advertise-addr %s
		docker network create --driver overlayd:swarm --opt overlayd.mode=bridge --attachable stack
		docker service create --detach --no-resolve-image --name web --network stack nginx`, s.fresh.address())
	s.fresh.Until("docker service ps --no-trunc web | grep 'cannot have the option overlayd.mode'")
	s.fresh.Sh("docker service rm web")
	s.fresh.Until("docker network rm stack")
}

//go:build e2e

package compose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The switch of a gatewayBed has these addresses. The last one plays a cloud's metadata service.
const (
	allowedPeer, deniedPeer = "203.0.113.1", "203.0.113.66"
	metadataPeer            = "169.254.169.254"
)

// gatewayBed is one host, whose containers reach the switch through docker_gwbridge.
type gatewayBed struct {
	*host
	bed *bed
}

func newGatewayBed(t testing.TB) gatewayBed {
	linktest.Need(t, "nft", "busybox")
	b := newBed(t)
	for _, address := range []string{allowedPeer, deniedPeer, metadataPeer} {
		b.lan.Sh("ip address add %s/32 dev lo", address)
	}
	b.lan.Sh(`nft 'table inet witness { counter denied {}
		chain in { type filter hook prerouting priority raw; ip daddr %s counter name denied; }; }'`, deniedPeer)
	linktest.Must(t, b.lan.Spawn("mkdir -p www; echo outside >www/index.html; busybox httpd -f -h www"))
	g := gatewayBed{b.cluster(1, "busybox")[0], b}
	g.Sh("docker network create --driver overlayd blue")
	g.Until("overlayctl network inspect blue")
	return g
}

// apply returns what `overlayctl policy apply` prints.
func (g gatewayBed) apply(policies ...string) string {
	g.t.Helper()
	return g.Sh("echo '{network: blue, policies: [%s]}' | overlayctl policy apply --wait -", strings.Join(policies, ", "))
}

// shows waits until the output of overlayctl has a pattern, whatever its exit code.
func (g gatewayBed) shows(command, pattern string) {
	g.t.Helper()
	g.Until(`out=$({ overlayctl %s || true; } 2>&1 | tr -s '\n ' ' '); echo "$out"; grep -qE -- '%s' <<<"$out"`, command, pattern)
}

// wantNoLeak fails if the switch has ever seen a packet for deniedPeer.
func (g gatewayBed) wantNoLeak(when string) {
	g.t.Helper()
	if counter := g.bed.lan.Sh("nft list counter inet witness denied"); !strings.Contains(counter, "packets 0 ") {
		g.t.Fatalf("denied packets have left %s: %s", when, counter)
	}
}

// serve starts a container with a web server.
func (g gatewayBed) serve(name, flags string) {
	g.t.Helper()
	g.Sh("docker run --detach --name %s --network blue --stop-signal KILL %s busybox "+
		"sh -c 'mkdir /www; echo ok >/www/index.html; exec httpd -f -h /www'", name, flags)
}

// get returns a command that fetches a page, from a container or from where the command runs.
func get(container, address string) string {
	command := "busybox timeout 0.5 busybox wget -qO- http://" + address
	if container == "" {
		return command
	}
	return "docker exec " + container + " " + command
}

// fetchFrom returns a command for the switch that succeeds if a port of the host answers a source address.
func (g gatewayBed) fetchFrom(source string, port int) string {
	return fmt.Sprintf("curl --silent --fail --max-time 0.5 --interface %s http://%s:%d", source, g.address(), port)
}

const jobPolicy = "{name: jobs, select: kind=job, scope: all, egress: [{to: [" + allowedPeer + "]}]}"

// TestGatewayPolicy checks the wiring of the scope all and of the key metadata.
//
//test:docker
func TestGatewayPolicy(t *testing.T) {
	linktest.Need(t, "curl")
	g := newGatewayBed(t)
	lan := g.bed.lan
	g.serve("job", "--label kind=job --cap-add NET_ADMIN")
	g.serve("other", "--publish 8081:80")

	t.Log("a policy without the key keeps its effect")
	g.apply(strings.Replace(jobPolicy, "scope: all, ", "", 1))
	g.Sh("%s", get("job", metadataPeer))
	g.Sh("! nft list tables | grep gwbridge")

	t.Log("an audit")
	g.apply(strings.Replace(jobPolicy, "scope: all", "scope: all, mode: audit", 1))
	g.Until("%s && overlayctl policy denials | grep -E 'blue +job +%s +80/tcp +egress .*policy jobs'", get("job", metadataPeer), metadataPeer)

	t.Log("egress")
	if out := g.apply(jobPolicy); strings.Contains(out, "docker_gwbridge") {
		t.Errorf("apply reports a gap: %s", out)
	}
	g.Sh("%s && %s && ! %s", get("job", allowedPeer), get("other", metadataPeer), get("job", deniedPeer))
	g.Sh("! %s", get("job", g.address()+":8081"))
	g.shows("policy denials", "blue job "+deniedPeer+" 80/tcp egress denied [0-9]+ policy jobs")
	g.shows("drops", "policy_egress")
	g.shows("policy list", "jobs file enforce,scope=all")
	g.shows("explain job "+deniedPeer+":80", `egress of job on docker_gwbridge is isolated by policy jobs.*to: \["`+deniedPeer+`/32"\]`)
	g.shows("explain job "+allowedPeer+":80", "egress of job on docker_gwbridge is allowed.*by policy jobs")

	t.Log("a name server that the policy denies")
	g.serve("asker", "--label kind=job --dns "+deniedPeer)
	g.shows("explain asker api.example.com:80", "its name server 127.0.0.11 .*SERVER:53/udp")
	g.shows("explain asker 127.0.0.11:53/udp", "UNKNOWN: its own rules translate the destination")
	g.Sh("docker rm --force asker")

	t.Log("the container takes another address")
	g.Sh(`docker exec job sh -ec '%s; ! ping -c 1 -W 1 -I $spare %s'`, addSpare, deniedPeer)

	t.Log("a frame that the bridge passes to the host's IP stack at the port")
	g.Sh(`sysctl -qw net.ipv4.conf.all.rp_filter=0; for f in /proc/sys/net/ipv4/conf/veth*/rp_filter; do echo 0 >$f; done
		nft 'table inet witness { chain in { type filter hook input priority 100; icmp type echo-request counter; }; }'
		docker exec job sh -ec 'set -- $(ip route show default); arp -s $3 01:80:c2:00:00:0e; ping -c 1 -W 1 $3 || arp -d $3'
		nft list table inet witness | grep 'packets 0 '`)

	t.Log("published ports, by a label")
	g.serve("web", "--publish 8080:80 --label overlayd.policy.scope=all --label overlayd.policy.ingress="+allowedPeer+":80")
	lan.Until("%s", g.fetchFrom(allowedPeer, 8080))
	lan.Sh("! %s && %s", g.fetchFrom(metadataPeer, 8080), g.fetchFrom(metadataPeer, 8081))
	g.Sh("! %s && %s", get("", "127.0.0.1:8080"), get("web", metadataPeer))
	g.shows("policy denials", "blue host web 80/tcp ingress denied")
	g.shows("policy list", "note: .* sees hosts in place of the clients that docker-proxy passes to web")
	g.shows("explain "+metadataPeer+" "+g.address()+":8080", "ingress of web on docker_gwbridge is isolated by label")

	t.Log("the metadata service, which no rule opens")
	g.apply("{name: cloud, select: containers, metadata: deny}", "{name: more, select: job, egress: [{to: [169.254.0.0/16]}]}")
	g.Sh("! %s && ! %s && %s", get("job", metadataPeer), get("other", metadataPeer), get("other", allowedPeer))
	g.shows("explain other "+metadataPeer+":80", "metadata service, which policy cloud denies to other")
	g.shows("policy denials", "blue other "+metadataPeer+" 80/tcp egress denied [0-9]+ policy cloud")

	t.Log("without the daemon, and after a flush")
	stillHolds := fmt.Sprintf("%s && ! %s && ! %s", get("job", allowedPeer), get("job", deniedPeer), get("other", metadataPeer))
	g.daemon.Kill()
	g.Sh("%s", stillHolds)
	g.startDaemon()
	g.Sh("%s", stillHolds)
	g.wantNoLeak("the host")
	g.Sh("nft 'delete table bridge overlayd-gwbridge; delete table inet overlayd-gwbridge'")
	g.Until("nft list table bridge overlayd-gwbridge && nft list table inet overlayd-gwbridge")
	g.Sh("%s", stillHolds)

	t.Log("an undo")
	g.Sh("docker rm --force web; overlayctl policy remove --wait blue jobs cloud more")
	g.Sh("%s && %s", get("job", deniedPeer), get("other", metadataPeer))
	g.Until("! nft list tables | grep gwbridge")
	g.bed.atEnd.Renew()
}

// addSpare is a script for a container. It adds an unused address of docker_gwbridge, and sets $spare to it.
const addSpare = `set -- $(ip route show default); spare=${3%.*}.250; ip address add $spare/32 dev $5`

// firstPackets is the command of a container that tries to get a denied packet out at once. It fails if its only allowed packet is lost.
func firstPackets(netAdmin bool) string {
	script := "ping -c 1 -W 1 " + deniedPeer + " & "
	if netAdmin {
		script += addSpare + "; ping -c 1 -W 1 -I $spare " + deniedPeer + " & "
	}
	return "sh -c '" + script + "ping -c 1 -W 20 " + allowedPeer + "'"
}

// startJobs runs containers one after the other, every second one with CAP_NET_ADMIN.
func (g gatewayBed) startJobs(count int) {
	g.t.Helper()
	for i := range count {
		netAdmin, flags := i%2 == 1, ""
		if netAdmin {
			flags = "--cap-add NET_ADMIN"
		}
		g.Sh("docker run --rm --network blue --label kind=job %s busybox %s", flags, firstPackets(netAdmin))
		g.wantNoLeak(fmt.Sprint("at start ", i+1))
	}
}

// restartJobs lets the engine start some containers by itself, after a restart of the engine and after a power cut.
func (g gatewayBed) restartJobs(containers, rounds int) {
	g.t.Helper()
	command := strings.TrimSuffix(firstPackets(true), "'") + " && touch /dev/shm/sent; exec sleep 1d'"
	for i := range containers {
		g.Sh("docker run --detach --name job%d --restart always --stop-signal KILL --network blue --label kind=job --cap-add NET_ADMIN "+
			"busybox %s", i, strings.Replace(command, "ping -c 1 -W 20", "ping -c 1 -W 100", 1))
	}
	allHaveSent := func(when string) {
		for i := range containers {
			g.Until("docker exec job%d sh -c 'test -e /dev/shm/sent || ping -c 1 -W 1 %s'", i, allowedPeer)
		}
		g.wantNoLeak(when)
	}
	for range rounds {
		g.StopDocker()
		g.StartDocker("")
		allHaveSent("after a restart of the engine")

		g.PowerOff()
		linktest.Must(g.t, g.PowerOn(), g.Connect(g.bed.lan, g.number))
		g.startDaemon()
		g.StartDocker("")
		allHaveSent("after a power cut")
	}
	g.bed.atEnd.Renew()
}

// TestGatewayPolicyFromTheStart has a longer version in gateway_soak_test.go.
//
//test:docker
func TestGatewayPolicyFromTheStart(t *testing.T) {
	g := newGatewayBed(t)
	g.apply(jobPolicy)
	g.startJobs(4)
	g.restartJobs(1, 1)
}

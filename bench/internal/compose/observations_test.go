//go:build e2e

package compose

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/bench/internal/rig"
)

// observation is something that a container or its host can see.
type observation struct {
	name string
	// onBridge is a regular expression for the whole result on Docker's bridge, with roles for addresses. Without it, an observation that
	// is broken on both sides would count as equal.
	onBridge string
	observe  func(*viewpoint) string
}

const everybody = "db peer self web web"

// observations run in this order. The last one ends the servers in the container.
var observations = []observation{
	{"name of a service", "peer", func(v *viewpoint) string { return v.resolve(v.peer.service) }},
	{"name of the own service", "self", func(v *viewpoint) string { return v.resolve(v.service) }},
	{"name of two replicas", "web web", resolving("web")},
	{"name of replica 1", "web", resolving("shop_web_1")},
	{"name of replica 2", "web", resolving("shop_web_2")},
	{"name by an alias", "peer", func(v *viewpoint) string { return v.resolve(v.peer.service + "-alias") }},
	{"name by a link to the peer", "peer", (*viewpoint).linkToPeer},
	{"name by a link to a local service", "web", resolving("near")},
	{"name by hostname", "db", resolving("dbhost")},
	{"name by container_name", "db", resolving("the-db")},
	{"name with the network", "db", resolving("the-db.shop_default")},
	{"name by the short ID", "peer", func(v *viewpoint) string { return v.resolve(v.peer.hostname) }},
	{"name of a stopped container", unknown, resolving("gone")},
	{"name of nothing", unknown, resolving("nobody")},
	{"name outside", "outside", resolving(outsideName)},

	{"reverse name of the peer", `shop_[ab]_1\.shop_default`, func(v *viewpoint) string { return v.reverse(v.peer.address) }},
	{"reverse name of a service", `shop_[ab]_1\.shop_default`, func(v *viewpoint) string { return v.reverse(v.lookUp(v.peer.service)) }},
	{"reverse name of the own service", "HOSTNAME", func(v *viewpoint) string { return v.reverse(v.lookUp(v.service)) }},

	{"hostname -i", "self", running("hostname -i")},
	{"hostname -I", "self", running("hostname -I")},
	{"interfaces", "lo eth0", running("ip -brief link | grep -o '^[a-z0-9]*'")},
	{"MTU", "1500", running("cat /sys/class/net/eth0/mtu")},
	{"default route", "via gateway dev eth0", running("ip route show default | grep -o 'via .* dev [a-z0-9]*'")},
	{"address towards the outside", "self", func(v *viewpoint) string { return v.netns().addressTowards(rig.Gateway) }},
	{"other routes", "none", running("ip route | grep -v -e ^default -e 'proto kernel' | cut -d ' ' -f 1 || echo none")},
	{"resolv.conf", `nameserver 127\.0\.0\.11 options ndots:0`, running("grep -v '^#' /etc/resolv.conf")},

	{"source at the peer", "self", func(v *viewpoint) string { return v.sourceAtName(v.peer.service, sourcePort) }},
	{"source at the own service", "self", func(v *viewpoint) string { return v.sourceAtName(v.service, sourcePort) }},
	{"source outside", "host", func(v *viewpoint) string { return v.sourceAtName(rig.Gateway, hostPort) }},
	{"source at host-gateway", "self", func(v *viewpoint) string { return v.sourceAtName("host.docker.internal", hostPort) }},

	{"multicast", everybody, calling(rollGroup)},
	{"broadcast to all", everybody, calling("255.255.255.255")},
	{"broadcast to the subnet", everybody, calling(shopBroadcast)},

	{"fixed port", "outside", func(v *viewpoint) string { return v.outside.sourceAt(v.host.address(), v.fixedPort) }},
	{"dynamic port", "outside", func(v *viewpoint) string { return v.outside.sourceAt(v.host.address(), v.dynamicPort()) }},
	{"own port by the host's address", "gateway", func(v *viewpoint) string { return v.netns().sourceAt(v.host.address(), v.fixedPort) }},
	{"port on 127.0.0.1", "gateway", func(v *viewpoint) string { return v.fromHost("127.0.0.1", v.loopbackPort) }},
	{"port on 127.0.0.1 from outside", "connection refused", func(v *viewpoint) string { return v.outside.sourceAt(v.host.address(), v.loopbackPort) }},
	{"port by ::1", "gateway", func(v *viewpoint) string { return v.fromHost("::1", v.fixedPort) }},

	{"published ports in docker ps", "5", func(v *viewpoint) string { return fmt.Sprint(strings.Count(v.listedPorts(v.name), "->")) }},
	{"exposed ports in docker ps", "80/tcp", func(v *viewpoint) string { return v.listedPorts("shop_web_1") }},
	{"gateway in docker inspect", "gateway", onHost(`docker inspect --format '{{range .NetworkSettings.Networks}}{{or .Gateway "none"}}{{end}}' shop_web_1`)},

	{"host to its container", "gateway", func(v *viewpoint) string { return v.fromHost(v.address, strconv.Itoa(sourcePort)) }},
	{"host to the peer", "gateway", func(v *viewpoint) string { return v.fromHost(v.peer.address, strconv.Itoa(sourcePort)) }},

	{"address after a restart", "self", (*viewpoint).addressAfterRestart},
}

// supplements are the further claims of the manual's table, and those of its workarounds that no observation has.
var supplements = []observation{
	{"source at the subnet's first address", "self", func(v *viewpoint) string { return v.sourceAtName(shopFirst, hostPort) }},
	{"first word of hostname -I", "self", running("hostname -I | cut -d ' ' -f 1")},
	{"address of eth0", "self", running("ip -brief -4 address show eth0 | grep -oE '([0-9]+[.]){3}[0-9]+'")},
}

func resolving(name string) func(*viewpoint) string {
	return func(v *viewpoint) string { return v.resolve(name) }
}

func running(script string) func(*viewpoint) string {
	return func(v *viewpoint) string { return v.sh(script) }
}

func onHost(script string) func(*viewpoint) string {
	return func(v *viewpoint) string { return v.host.Sh("%s", script) }
}

func calling(address string) func(*viewpoint) string {
	return func(v *viewpoint) string { return v.sorted(v.netns().rollCall(address, shopMembers)) }
}

// sorted is for addresses whose order means nothing.
func (v *viewpoint) sorted(addresses string) string {
	return strings.Join(slices.Sorted(strings.FieldsSeq(v.byRole(addresses))), " ")
}

func (v *viewpoint) resolve(name string) string { return v.sorted(v.lookUp(name)) }

// notObserved is the result from a viewpoint to which an observation does not apply.
const notObserved = "not observed"

func (v *viewpoint) linkToPeer() string {
	if v.service != "a" { // Compose refuses links in both directions
		return notObserved
	}
	return v.resolve("b-link")
}

func (v *viewpoint) reverse(address string) string {
	name := v.sh(fmt.Sprintf("getent hosts %q | tr -s ' ' | cut -d ' ' -f 2 || echo %s", address, unknown))
	return strings.ReplaceAll(name, v.hostname, "HOSTNAME")
}

func (v *viewpoint) sourceAtName(name string, port int) string {
	return v.netns().sourceAt(v.lookUp(name), strconv.Itoa(port))
}

func (v *viewpoint) fromHost(address, port string) string {
	return netns(v.host.Netns()).sourceAt(address, port)
}

func (v *viewpoint) dynamicPort() string {
	listed := v.host.Sh("docker port %s %d", v.name, sourcePort)
	return strings.TrimPrefix(regexp.MustCompile(`0\.0\.0\.0:\d{5}`).FindString(listed), "0.0.0.0:")
}

func (v *viewpoint) listedPorts(name string) string {
	return v.host.Sh("docker ps --filter name=%s --format '{{.Ports}}'", name)
}

func (v *viewpoint) addressAfterRestart() string {
	// Docker assigns the lowest free address, so it keeps one only while there is no gap below.
	v.host.Sh("docker ps --quiet --filter status=exited | xargs --no-run-if-empty docker start; docker restart %s", v.name)
	return v.host.containerAddress(v.name)
}

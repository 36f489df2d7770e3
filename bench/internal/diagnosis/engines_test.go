//go:build e2e

package diagnosis

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The generated faults change the network under a running flow. The tests in this file have faults in what the operator has configured.

// engineHost is a host with a container engine, at 192.0.2.1.
type engineHost struct {
	*rig.Host
	t      *testing.T
	lan    *rig.Host // the switch, which is also a client
	engine string    // its command
	image  string    // the arguments of run that select busybox
	before string    // a command that precedes each run of doctor
}

func newEngineHost(t *testing.T) *engineHost {
	linktest.Root(t)
	linktest.Need(t, "ip", "iptables", "busybox", "socat", "ss", "nsenter")
	dir := rig.MemoryDir(t)
	h := &engineHost{t: t, lan: rig.Boot(t, rig.Spec{Name: "lan", Dir: dir}), Host: rig.Boot(t, rig.Spec{Name: "h1", Dir: dir, Cgroups: true})}
	h.lan.AddSwitch()
	linktest.Must(t, h.Connect(h.lan, 1))
	h.Sh("rm -f /etc/resolv.conf; echo nameserver %s >/etc/resolv.conf", rig.Gateway)
	return h
}

func newDockerHost(t *testing.T) *engineHost {
	h := newEngineHost(t)
	h.engine, h.image = "docker", "busybox"
	h.StartDocker("")
	h.Import("busybox")
	h.Sh("docker network create shop")
	return h
}

func (h *engineHost) run(name, flags, script string) {
	h.t.Helper()
	h.Sh("%s run --detach --name %s %s %s /bin/busybox sh -c '%s'", h.engine, name, flags, h.image, script)
}

const anyCause = "any cause"

// reports waits until doctor exits with a code, and has a finding with a cause and some words. "" stands for no finding at all.
func (h *engineHost) reports(flags string, code int, cause string, words ...string) {
	h.t.Helper()
	rig.Await(h.t, "doctor to report "+cause, func() error {
		if _, err := h.Try("%s", h.before); err != nil {
			return err // Podman fails to restart a container that exits just before its signal
		}
		out := h.Sh("code=0; overlayctl doctor -o json %s >report.json 2>&1 || code=$?; echo $code; cat report.json", flags)
		got, text, _ := strings.Cut(out, "\n")
		type finding struct{ Cause, Problem, Remedy string }
		var report struct{ Findings []finding }
		if err := json.Unmarshal([]byte(text), &report); err != nil || got != fmt.Sprint(code) {
			return fmt.Errorf("exit code %s", out)
		}
		matches := func(f finding) bool {
			lacks := func(word string) bool { return !strings.Contains(f.Problem+f.Remedy, word) }
			return (f.Cause == cause || cause == anyCause) && !slices.ContainsFunc(words, lacks)
		}
		if slices.ContainsFunc(report.Findings, matches) || cause == "" && len(report.Findings) == 0 {
			return nil
		}
		return fmt.Errorf("want %q in %+v", words, report.Findings)
	})
}

// refuses waits until doctor fails with some words.
func (h *engineHost) refuses(flags, words string) {
	h.t.Helper()
	rig.Await(h.t, "doctor to refuse", func() error {
		out, err := h.Try("overlayctl doctor %s 2>&1", flags)
		if err == nil || !strings.Contains(out+err.Error(), words) {
			return fmt.Errorf("want an error with %q: %s", words, out)
		}
		return nil
	})
}

const (
	serve = "exec busybox httpd -f -p 5432"
	idle  = "exec busybox sleep 1000"
)

func again(command string) string {
	return "while :; do busybox timeout 2 " + command + "; busybox sleep 0.2; done"
}

// restartingClient has an app that exits at each refusal. Its runs last a second, so that a busy machine sees them too.
func (h *engineHost) restartingClient(flags, server string) {
	h.run("app", flags+" --hostname other --restart always", "busybox sleep 1; busybox wget -qO- http://"+server+":5433")
	h.before = h.engine + " restart --time 0 app" // the delay between restarts would grow beyond the watch
	defer func() { h.before = "" }()
	h.reports("--watch 6s", 0, "attempts", "no program listens on port 5433", "app to db:5433", "app has restarted")
	h.reports("--watch 4s --container app", 1, "attempts", "app to db:5433")
}

//test:docker
func TestDoctorReadsDocker(t *testing.T) {
	h := newDockerHost(t)
	h.run("db", "--network shop --network-alias postgres", serve)
	h.restartingClient("--network shop", "db")
	h.Sh("docker rm --force app; docker kill db")
	h.run("app", "--network shop", again("busybox nslookup -type=a postgres"))
	h.reports("", 0, "lookups.stopped", "the container db does not run", "docker logs db")
	h.refuses("--container db", "does not run")
	h.run("web", "--network shop", again("busybox nslookup -type=a example.com"))
	h.reports("--watch 6s --container web", 1, anyCause, rig.Gateway) // older engines forward from the container
}

//test:docker
func TestDoctorKnowsInternalNetworks(t *testing.T) {
	h := newDockerHost(t)
	h.Sh("docker network create --internal back")
	h.run("db", "--network back --publish 5432:5432", serve)
	h.reports("--watch 1s --container db", 0, "")
	h.run("app", "--network back", again("busybox nslookup -type=a example.com"))
	h.reports("", 0, "attempts.internal", "back (bridge, internal)")
	linktest.Must(t, h.lan.Spawn("sh -c '%s'", again("busybox wget -qO- http://192.0.2.1:5432")))
	h.reports("", 0, "attempts.unpublished", "db asks for port 5432")
}

func TestDoctorSeesClientsThatTheHostRefuses(t *testing.T) {
	h := newDockerHost(t)
	h.run("game", "--publish 27015:27015", idle)
	pid := h.Sh("docker inspect --format '{{.State.Pid}}' game")
	linktest.Must(t, h.Spawn("nsenter --net --target %s socat UDP4-RECVFROM:27015,fork EXEC:cat", pid))
	h.reports("--watch 1s --container game", 1, "attempts", "only for UDP")
	linktest.Must(t, h.lan.Spawn("sh -c '%s'", again("socat -u EXEC:hostname UDP:192.0.2.1:27015")))
	h.reports("", 0, "attempts.unpublished.protocol", "only for TCP", "-p 27015:27015/udp")
	h.reports("--container game", 1, "attempts.unpublished.protocol")
}

// TestDoctorPassesAConnectedUDPServer has a server like iperf3's, which refuses doctor's test packet and takes its client's datagrams.
func TestDoctorPassesAConnectedUDPServer(t *testing.T) {
	h := newDockerHost(t)
	h.run("server", "", idle)
	h.run("client", "", idle)
	const enter = "nsenter --net --target $(docker inspect --format '{{.State.Pid}}' %s) "
	address := h.Sh("docker inspect --format '{{.NetworkSettings.Networks.bridge.IPAddress}}' server")
	linktest.Must(t, h.Spawn(enter+"socat -u UDP4-LISTEN:5201 /dev/null", "server"))
	h.Until(enter+"ss -Hlun | grep 5201", "server")
	linktest.Must(t, h.Spawn(enter+"sh -c 'while sleep 0.1; do echo; done | socat -u - UDP:%s:5201'", "client", address))
	h.Until(enter+"ss -Hun | grep 5201", "server")
	h.reports("--container client", 0, "")
}

// TestDoctorFollowsDockersResolver needs the resolver to pass queries on from the container, as it does for any server but the host's own.
func TestDoctorFollowsDockersResolver(t *testing.T) {
	h := newDockerHost(t)
	h.lan.Sh("ip address add 10.99.0.53/32 dev lo")
	h.run("app", "--network shop --dns 10.99.0.53", again("busybox nslookup -type=a example.com"))
	h.Sh("iptables -t nat -F POSTROUTING")
	h.reports("", 1, "masquerade_missing")
}

// TestDoctorReadsPodman also has the daemon ask Podman, with the capabilities of its unit.
func TestDoctorReadsPodman(t *testing.T) {
	linktest.Need(t, "podman", "runc", "setpriv")
	h := newEngineHost(t)
	// runc needs the host's cgroup namespace to find its cgroups.
	h.engine, h.image = "nsenter --target 1 --cgroup podman --storage-driver vfs", "--rootfs /var/lib/rootfs"
	h.Sh(`install -D "$(command -v busybox)" /var/lib/rootfs/bin/busybox; mkdir -p /etc/containers`)
	linktest.Must(t, os.WriteFile(h.Path("/etc/containers/containers.conf"), []byte(`[containers]
default_ulimits = [] # the default may be more than this machine permits
[network]
network_backend = "cni"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
`), 0o644))
	h.reports("--watch 1s", 0, "")
	h.Sh("test ! -e /run/libpod") // doctor has not run Podman

	h.run("db", "--ip 10.88.0.77", serve)
	h.restartingClient("", "10.88.0.77")
	h.Until("%s rm --force --time 0 app", h.engine) // app may exit just before the signal
	h.Until("overlayctl explain host db:5432")

	unit, err := os.ReadFile("../../../docs/deploy/overlayd.service")
	linktest.Must(t, err)
	_, rest, _ := strings.Cut(string(unit), "\nCapabilityBoundingSet=")
	granted, _, _ := strings.Cut(rest, "\n")
	capabilities := strings.NewReplacer("cap_", ",+", " ", "").Replace(strings.ToLower(granted))
	linktest.Must(t, h.Spawn("setpriv --no-new-privs --bounding-set=-all%s overlayd --metrics ''", capabilities))
	h.Until("overlayctl status")
	h.run("web", "--publish 8080:80", idle)
	h.reports("--watch 1s", 0, "")
	linktest.Must(t, h.lan.Spawn("sh -c '%s'", again("busybox wget -qO- http://192.0.2.1:8080")))
	h.reports("", 0, "attempts", "at container web")
}

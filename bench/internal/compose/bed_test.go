//go:build e2e

package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/doctortest"
	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestMain(m *testing.M) { rig.Main(m, func() error { return rig.Install("overlayd-swarm") }) }

// bed is a switch with hosts.
type bed struct {
	t       testing.TB
	dir     string    // the working directory of all hosts, so that no file needs copying
	lan     *rig.Host // the switch, at rig.Gateway
	booted  int
	members []*host // of the cluster
	join    string  // the command that the first setup has printed
	atEnd   *doctortest.Check
}

// host is a machine with the Docker engine that comes first on the PATH.
type host struct {
	*rig.Host
	t      testing.TB
	number int         // the last byte of its address
	daemon *rig.Daemon // nil outside the cluster
}

func newBed(t testing.TB) *bed {
	linktest.Need(t, "docker-compose", "nsenter")
	b := &bed{t: t, dir: rig.MemoryDir(t)}
	b.lan = rig.Boot(t, rig.Spec{Name: "lan", Dir: b.dir})
	b.lan.AddSwitch()
	b.atEnd = doctortest.AtEnd(t, b.sockets)
	return b
}

func (b *bed) sockets() (all []string) {
	for _, h := range b.members {
		all = append(all, h.Socket())
	}
	return all
}

// cluster adds hosts that are ready for projects with the driver overlayd.
func (b *bed) cluster(size int, images ...string) (hosts []*host) {
	for range size {
		h := b.dockerHost(images...)
		b.setUp(h)
		hosts = append(hosts, h)
	}
	return hosts
}

// dockerHost adds a host without overlayd.
func (b *bed) dockerHost(images ...string) *host {
	h := b.boot()
	linktest.Must(b.t, h.Connect(b.lan, h.number))
	h.StartDocker("")
	h.Import(images...)
	return h
}

// boot adds a host that has no cable and runs nothing. The hosts are h1, h2 and so on.
func (b *bed) boot() *host {
	b.booted++
	spec := rig.Spec{Name: fmt.Sprint("h", b.booted), Dir: b.dir, Cgroups: true}
	return &host{Host: rig.Boot(b.t, spec), t: b.t, number: b.booted}
}

// setUp starts overlayd on a host whose Docker runs. The first such host creates the cluster, and the others join it.
func (b *bed) setUp(h *host) {
	b.t.Helper()
	h.startDaemon()
	b.members = append(b.members, h)
	b.atEnd.Renew()
	if b.join != "" {
		h.Sh("%s", b.join)
		return
	}
	printed := h.Sh("overlayctl docker setup")
	b.join = regexp.MustCompile(`overlayctl docker setup --token .*`).FindString(printed)
	if b.join == "" {
		b.t.Fatalf("the setup prints no command for other hosts:\n%s", printed)
	}
}

func (h *host) startDaemon() {
	h.t.Helper()
	daemon, err := h.StartDaemon(rig.DaemonSpec{})
	linktest.Must(h.t, err)
	h.daemon = daemon
}

func (h *host) address() string { return fmt.Sprint("192.0.2.", h.number) }

// in returns the host for a subtest, so that a command that fails ends that subtest. The result can only run commands.
func (h *host) in(t testing.TB) *host {
	view := rig.New(t, h.Spec)
	view.PID = h.PID
	return &host{Host: view, t: t, number: h.number}
}

// containerAddress returns the IPv4 address of a container that is on one network.
func (h *host) containerAddress(name string) string {
	h.t.Helper()
	return h.Sh("docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' %s", name)
}

// project is a Compose project. Its containers are NAME_SERVICE_1 and so on.
type project struct {
	name string
	file string
}

// newProject writes a Compose file. Several projects can have the same name, if they run on different hosts.
func (h *host) newProject(name, text string) project {
	h.t.Helper()
	dir, err := os.MkdirTemp(h.Dir, name)
	linktest.Must(h.t, err)
	p := project{name: name, file: filepath.Join(dir, "compose.yaml")}
	linktest.Must(h.t, os.WriteFile(p.file, []byte(text), 0o644))
	return p
}

func (p project) network() string { return p.name + "_default" }

func (p project) container(service string) string { return p.name + "_" + service + "_1" }

// command returns docker-compose with the project's flags, for a test that expects it to fail.
func (p project) command() string {
	return fmt.Sprintf("docker-compose --project-name %s --file %s", p.name, p.file)
}

// compose runs a command of docker-compose that must succeed.
func (h *host) compose(p project, arguments string) string {
	h.t.Helper()
	return h.Sh("%s %s", p.command(), arguments)
}

// up starts some services of a project, without those that they depend on.
func (h *host) up(p project, services string) {
	h.t.Helper()
	h.compose(p, "up --detach --no-deps "+services)
}

// awaitNetwork waits until the engine has the network that another host has created for a project.
func (h *host) awaitNetwork(p project) {
	h.t.Helper()
	h.Until("docker network inspect %s", p.network())
}

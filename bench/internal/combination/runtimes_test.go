//go:build e2e

package combination

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// runtime starts the containers of a world on its host, as a user of that runtime does.
type runtime interface {
	programs() []string // that it needs on the PATH
	traits() traits
	setUp(*world)
	start()
	restartContainers()
	restartEngine()
	boot() // does what the runtime does when the host boots
	netns(container) (string, error)
}

// traits are the documented differences between runtimes.
type traits struct {
	overlay       bool // the networks are overlayd's
	dockerNAT     bool // egress and published ports go by a bridge of Docker
	hostAddresses bool // a port can be published at one address of the host
	anyIsBoth     bool // the runtime drops the host address 0.0.0.0, which opens the port for IPv6 too
	creates       bool // Docker creates the networks
	swarm         bool // each container is the task of a service
	oldResolver   bool // Docker's DNS server forwards nothing for a task whose networks are all internal
	resolver      netip.Addr
}

var overlaydTraits = traits{overlay: true, hostAddresses: true, resolver: netip.MustParseAddr("169.254.53.53")}

// namespaces is a runtime whose containers are named network namespaces.
type namespaces struct{ *world }

func (*namespaces) programs() []string { return nil }
func (*namespaces) traits() traits     { return overlaydTraits }
func (r *namespaces) netns(c container) (string, error) {
	return r.host.Path("/run/netns/" + c.name), nil
}
func (r *namespaces) create(c container) {
	r.host.Sh("ip netns add %s; ip -n %[1]s link set lo up", c.name)
}

// byHand is `overlayctl endpoint add`. It has no engine.
type byHand struct{ namespaces }

func (r *byHand) setUp(w *world) { r.world = w }
func (r *byHand) restartEngine() {}
func (r *byHand) boot()          { r.start() }

func (r *byHand) start() {
	for _, c := range r.containers {
		r.create(c)
		ports := c.ports
		for _, n := range c.networks {
			var publish string
			if !n.internal {
				publish, ports = flags("--publish", ports), nil
			}
			r.host.Sh("overlayctl endpoint add %s --netns %s --name %[2]s %s", n.name, c.name, publish)
		}
	}
}

func (r *byHand) restartContainers() {
	for _, c := range r.containers {
		r.host.Sh("ip netns delete %s", c.name)
	}
	r.start()
}

// installCNI installs the plugin and a configuration list for each network.
func (w *world) installCNI() {
	for _, n := range w.networks() {
		w.host.Until("overlayctl network inspect %s", n.name)
		w.host.Sh(`overlayctl cni install %s --plugin "$(command -v overlayd-cni)" --bin-dir /opt/cni/bin`, n.name)
	}
}

// plainCNI calls the plugin through libcni. It passes all ports to each network, as Multus and nerdctl do.
type plainCNI struct {
	namespaces
	version.PluginDecoder
	cni *libcni.CNIConfig
}

func (r *plainCNI) setUp(w *world) {
	r.world, r.cni = w, libcni.NewCNIConfigWithCacheDir([]string{"/opt/cni/bin"}, w.t.TempDir(), r)
	w.installCNI()
}

// FindInPath and ExecPlugin make libcni run plugins on the host.
func (r *plainCNI) FindInPath(plugin string, paths []string) (string, error) {
	return filepath.Join(paths[0], plugin), nil
}

func (r *plainCNI) ExecPlugin(ctx context.Context, path string, stdin []byte, env []string) ([]byte, error) {
	cmd := r.host.Command(ctx, path)
	cmd.Stdin, cmd.Env = bytes.NewReader(stdin), env
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return out, err
}

// each calls f for each interface of each container.
func (r *plainCNI) each(f func(context.Context, *libcni.NetworkConfigList, *libcni.RuntimeConf) error) {
	r.t.Helper()
	for _, c := range r.containers {
		var ports []map[string]any
		for _, p := range c.ports {
			ports = append(ports, map[string]any{"hostIP": p.address, "hostPort": p.number, "containerPort": servedPort, "protocol": p.protocol})
		}
		for i, n := range c.networks {
			list, err := libcni.LoadNetworkConf(r.host.Path("/etc/cni/net.d"), n.name)
			linktest.Must(r.t, err)
			linktest.Must(r.t, f(r.t.Context(), list, &libcni.RuntimeConf{ContainerID: c.name, NetNS: "/run/netns/" + c.name,
				IfName: fmt.Sprint("eth", i), CapabilityArgs: map[string]any{"portMappings": ports}}))
		}
	}
}

func (r *plainCNI) start() {
	for _, c := range r.containers {
		r.create(c)
	}
	r.each(func(ctx context.Context, list *libcni.NetworkConfigList, rt *libcni.RuntimeConf) error {
		_, err := r.cni.AddNetworkList(ctx, list, rt)
		return err
	})
}

func (r *plainCNI) restartContainers() {
	r.each(r.cni.DelNetworkList)
	for _, c := range r.containers {
		r.host.Sh("ip netns delete %s", c.name)
	}
	r.start()
}

// restartEngine sends GC and CHECK, as CRI-O does when it starts.
func (r *plainCNI) restartEngine() {
	r.each(func(ctx context.Context, list *libcni.NetworkConfigList, rt *libcni.RuntimeConf) error {
		valid := &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: rt.ContainerID, IfName: rt.IfName}}}
		return errors.Join(r.cni.GCNetworkList(ctx, list, valid), r.cni.CheckNetworkList(ctx, list, rt))
	})
}

func (r *plainCNI) boot() {
	r.each(r.cni.DelNetworkList)
	r.start()
}

// sleeper is the command of all containers that an engine runs.
const sleeper = "/bin/busybox sh -c 'trap exit TERM; busybox sleep 10000 & wait'"

func (c container) networkNames(suffix string) (names []string) {
	for _, n := range c.networks {
		names = append(names, n.name+suffix)
	}
	return names
}

// netnsOf asks Docker or Podman for the network namespace of a container.
func (w *world) netnsOf(engine, container string) (string, error) {
	pid, err := w.host.Try("%s inspect --format '{{.State.Pid}}' %s 2>/dev/null", engine, container)
	return w.host.Path("/proc/" + pid + "/ns/net"), err
}

// podman is Podman 4 with its CNI backend. It has no engine that keeps running.
type podman struct{ *world }

// podmanCommand enters the host's cgroup namespace, which otherwise only services have. runc needs it to find its cgroups.
const podmanCommand = "nsenter --target 1 --cgroup podman"

func (*podman) programs() []string                  { return []string{"podman", "runc", "busybox"} }
func (r *podman) netns(c container) (string, error) { return r.netnsOf("podman", c.name) }
func (r *podman) restartContainers()                { r.host.Sh(podmanCommand + " restart --all") }
func (r *podman) boot()                             { r.host.Sh(podmanCommand + " start --all") }

func (*podman) traits() traits {
	tr := overlaydTraits
	tr.anyIsBoth = true
	return tr
}

// restartEngine does what a user does after a reload of the firewall.
func (r *podman) restartEngine() { r.host.Sh(podmanCommand + " network reload --all") }

func (r *podman) setUp(w *world) {
	r.world = w
	w.installCNI()
	linktest.Must(w.t, os.MkdirAll(w.host.Path("/etc/containers"), 0o755),
		os.WriteFile(w.host.Path("/etc/containers/storage.conf"), []byte(`[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
`), 0o644),
		os.WriteFile(w.host.Path("/etc/containers/containers.conf"), []byte(`[containers]
default_ulimits = [] # the default may be more than this machine permits
[network]
network_backend = "cni"
cni_plugin_dirs = ["/opt/cni/bin"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
`), 0o644))
}

func (r *podman) start() {
	r.host.Sh(`install -D "$(command -v busybox)" /var/lib/rootfs/bin/busybox`)
	for _, c := range r.containers {
		r.host.Sh(podmanCommand+" run --detach --name %s --network %s %s --rootfs /var/lib/rootfs %s",
			c.name, strings.Join(c.networkNames(""), ","), flags("--publish", c.ports), sleeper)
	}
}

// docker is a Docker engine with its default settings. With bridge it uses its own networks in place of overlayd's.
type docker struct {
	*world
	bridge, creates bool
}

func (*docker) programs() []string                  { return []string{"dockerd", "docker", "iptables", "busybox"} }
func (r *docker) netns(c container) (string, error) { return r.netnsOf("docker", c.name) }
func (r *docker) restartContainers()                { r.each("restart") }
func (r *docker) restartEngine()                    { r.host.StopDocker(); r.boot() }

func (r *docker) traits() traits {
	return traits{overlay: !r.bridge, creates: r.creates, dockerNAT: true, hostAddresses: true, resolver: netip.MustParseAddr("127.0.0.11")}
}

func (r *docker) boot() {
	r.host.StartDocker("")
	if policy := r.host.Sh("iptables --list-rules FORWARD"); !strings.Contains(policy, "-P FORWARD DROP") {
		r.t.Errorf("Docker has left FORWARD open:\n%s", policy)
	}
}

func (r *docker) setUp(w *world) {
	r.world = w
	r.boot()
	w.host.Import("busybox")
}

func (r *docker) create(n network, driver string) {
	options := flags("--subnet", n.subnets)
	if n.encrypted && r.creates {
		options += " --opt encrypted"
	}
	r.host.Sh("docker network create %s --driver %s --internal=%t --ipv6=%t %s", n.name, driver, n.internal, len(n.subnets) > 1, options)
	if r.creates {
		r.addPeer(n)
	}
}

func (r *docker) start() {
	for _, n := range r.networks() {
		if r.bridge {
			r.create(n, "bridge")
		} else if r.creates {
			r.create(n, "overlayd")
		}
		r.host.Until("docker network inspect %s", n.name)
	}
	for _, c := range r.containers {
		options := flags("--publish", c.ports)
		if !r.bridge && c.Encrypted { // names work with and without it
			options += " --dns " + overlaydTraits.resolver.String()
		}
		r.host.Sh("docker create --name %s --restart always --network %s %s busybox %s", c.name, c.networks[0].name, options, sleeper)
		for _, n := range c.networks[1:] {
			r.host.Sh("docker network connect %s %s", n.name, c.name)
		}
	}
	r.each("start")
}

// each runs a docker command for one container after the other.
func (r *docker) each(verb string) {
	for _, c := range r.containers {
		r.host.Sh("docker %s %s", verb, c.name)
	}
}

// swarm runs a service with one task for each container, in a Swarm of one node.
type swarm struct {
	docker
	oldEngine bool
}

func (r *swarm) traits() traits {
	tr := r.docker.traits()
	tr.hostAddresses, tr.swarm, tr.oldResolver = false, true, r.oldEngine
	return tr
}

func (r *swarm) setUp(w *world) {
	r.docker.setUp(w)
	for _, n := range r.networks() { // Docker 20.10 may hang if `swarm init` runs while it creates a network
		if !r.creates {
			w.host.Until("docker network inspect %s", n.name)
		}
	}
	r.oldEngine = strings.HasPrefix(w.host.Sh("docker version --format '{{.Server.Version}}'"), "20.10.")
	w.host.Sh("docker swarm init --advertise-addr %v --data-path-port 4790", w.host.ip4())
	w.manager.Sh("overlayctl node promote host")
	w.host.Sh(`overlayctl docker setup --plugin "$(command -v overlayd-swarm)"`)
}

func (r *swarm) start() {
	for _, c := range r.containers {
		options := "--restart-delay 500ms --dns " + overlaydTraits.resolver.String()
		for _, n := range c.networks {
			if r.creates {
				r.create(n, "overlayd:swarm")
			} else {
				n.name += "_swarm"
			}
			r.host.Until("docker network inspect %s", n.name)
			options += " --network " + n.name
		}
		mode := "host"
		if c.Services {
			mode = "ingress"
		}
		for _, p := range c.ports {
			if p.address == "" {
				options += fmt.Sprintf(" --publish mode=%s,published=%d,target=%d,protocol=%s", mode, p.number, servedPort, p.protocol)
			}
		}
		r.host.Sh("docker service create --detach --no-resolve-image --name %s %s busybox %s", c.name, options, sleeper)
	}
}

func (r *swarm) restartContainers() { r.host.Sh("docker stop $(docker ps --quiet)") }

func (r *swarm) netns(c container) (string, error) {
	task, err := r.host.Try("docker ps --quiet --filter label=com.docker.swarm.service.name=%s", c.name)
	if err != nil || task == "" {
		tasks, _ := r.host.Try("docker service ps --no-trunc %s", c.name)
		return "", fmt.Errorf("service %s has no task that runs (%v):\n%s", c.name, err, tasks)
	}
	return r.netnsOf("docker", task)
}

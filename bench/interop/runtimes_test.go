//go:build e2e

package interop

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/emptypb"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// These tests run Debian's container tools with networks from `overlayctl cni install`.

// toolHost is a host with its own folders of CNI networks and plugins.
type toolHost struct {
	*member
	conf, bin string
	root      string // file system of the containers: nothing but busybox
	dir       string // for what a tool keeps
}

// toolHosts makes a cluster with the network blue.
func toolHosts(t *testing.T, n int, tools ...string) []*toolHost {
	t.Helper()
	linktest.Need(t, append(tools, "busybox")...)
	all, _ := members(t, lab.IPv4, n, nil)
	join(t, all, 1)
	all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	var out []*toolHost
	for i, r := range runtimes(t, all) {
		dir, err := os.MkdirTemp("", "ovt") // socket paths must be short
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(dir) })
		h := &toolHost{member: all[i], conf: r.conf, bin: r.bin, root: filepath.Join(dir, "root"), dir: dir}
		for _, d := range []string{"bin", "proc", "sys", "dev", "etc", "tmp", "run"} {
			if err := os.MkdirAll(filepath.Join(h.root, d), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		box, err := exec.LookPath("busybox")
		if err == nil {
			err = os.WriteFile(filepath.Join(h.root, "etc", "hello"), []byte("hello"), 0o644)
		}
		if err == nil {
			err = exec.Command("cp", box, filepath.Join(h.root, "bin")).Run()
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, h)
	}
	return out
}

// run runs a program on the host.
func (h *toolHost) run(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	file, err := os.CreateTemp(h.dir, "out") // a pipe would be held open by what stays in the background
	if err != nil {
		return "", err
	}
	defer file.Close()
	cmd.Stdout, cmd.Stderr = file, file
	if err := h.host.Start(cmd); err != nil {
		return "", err
	}
	err = cmd.Wait()
	b, rerr := os.ReadFile(file.Name())
	if err == nil {
		err = rerr
	}
	return strings.TrimSpace(string(b)), err
}

func (h *toolHost) must(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := h.run(name, args...)
	if err != nil {
		t.Fatalf("%s %s on %s: %v\n%s", name, strings.Join(args, " "), h.host.Name(), err, out)
	}
	return out
}

func TestContainerTools(t *testing.T) {
	hosts := toolHosts(t, 2, "containerd", "ctr", "podman")
	t.Run("containerd", func(t *testing.T) { withContainerd(t, hosts) })
	t.Run("Podman", func(t *testing.T) { withPodman(t, hosts) })
	t.Run("Podman with a policy", func(t *testing.T) { policyWithPodman(t, hosts) })
}

// withContainerd has `ctr run --cni` start containers.
func withContainerd(t *testing.T, hosts []*toolHost) {
	for _, h := range hosts {
		h.containerd()
	}
	hosts[0].becomesReady(t)
	// ctr's CNI paths are fixed, so each host bind-mounts its own directories there.
	const own = `mkdir -p /etc/cni/net.d /opt/cni/bin /usr/lib/cni && mount --bind "$1" /etc/cni/net.d &&
		mount --bind "$2" /opt/cni/bin && mount --bind "$2" /usr/lib/cni && shift 2 && exec ctr "$@"`
	ctr := func(h *toolHost, args ...string) string {
		t.Helper()
		return h.must(t, "unshare", append([]string{"-m", "sh", "-c", own, "sh", h.conf, h.bin, "-a", h.dir + "/c.sock"}, args...)...)
	}
	ctr(hosts[0], "run", "-d", "--cni", "--rootfs", hosts[0].root, "web", "/bin/busybox", "sleep", "1000")
	web := hosts[0].only()
	if out := ctr(hosts[1], "run", "--rm", "--cni", "--rootfs", hosts[1].root, "client", "/bin/busybox", "ping", "-c", "3", "-W", "5", web); !strings.Contains(out, " 0% packet loss") {
		t.Errorf("ping between the hosts:\n%s\n%s\n%s", out, hosts[0].ctl("drops"), hosts[1].ctl("drops"))
	}
	hosts[0].only() // the client's endpoint is gone

	// ctr does not tell the plugin of a container that is killed. The daemon sees it by itself.
	ctr(hosts[0], "task", "rm", "-f", "web")
	settled(t, "no endpoint to be left", func() (bool, string) {
		left := hosts[0].ends()
		return len(left) == 0, fmt.Sprint(left)
	})
}

// podman configures Podman 4 on the host for its CNI backend, and returns a function that runs it.
func (h *toolHost) podman(t *testing.T) func(args ...string) string {
	if err := os.WriteFile(h.dir+"/containers.conf", fmt.Appendf(nil, `[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"] # the default may be more than this machine permits
[network]
network_backend = "cni"
cni_plugin_dirs = [%q]
network_config_dir = %q
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
`, h.bin, h.conf), 0o600); err != nil {
		t.Fatal(err)
	}
	return func(args ...string) string {
		t.Helper()
		return h.must(t, "env", append([]string{"CONTAINERS_CONF=" + h.dir + "/containers.conf", "podman", "--root", h.dir + "/data",
			"--runroot", h.dir + "/state", "--storage-driver", "vfs"}, args...)...)
	}
}

// withPodman tests Podman 4's CNI backend with a published port, a static address and DNS names.
func withPodman(t *testing.T, hosts []*toolHost) {
	first, second := hosts[0].podman(t), hosts[1].podman(t)
	first("run", "-d", "--network", network, "--name", "web", "--ip", "10.42.0.77", "-p", "8080:80", "--rootfs", hosts[0].root, "/bin/busybox", "httpd", "-f", "-h", "/etc")
	if got := hosts[0].only(); got != "10.42.0.77" {
		t.Errorf("the container has %s", got)
	}
	if out := second("run", "--rm", "--network", network, "--rootfs", hosts[1].root, "/bin/busybox", "ping", "-c", "3", "-W", "5", "web"); !strings.Contains(out, " 0% packet loss") {
		t.Errorf("ping between the hosts:\n%s\n%s\n%s", out, hosts[0].ctl("drops"), hosts[1].ctl("drops"))
	}
	if out := hosts[1].get(t, net.JoinHostPort(hosts[0].address(), "8080"), "/hello"); !strings.HasSuffix(out, "hello") {
		t.Errorf("the published port answers %q", out)
	}
	first("rm", "-f", "-t", "0", "web")
	if left := hosts[0].ends(); len(left) > 0 {
		t.Errorf("left are %v", left)
	}
}

// policyWithPodman runs the example of docs/policy.md, and a container that it keeps out.
func policyWithPodman(t *testing.T, hosts []*toolHost) {
	hosts[0].applyPolicies(policyExamples(t, "Any container")[0])
	p := newPoliced(t)
	for i, line := range append(lines(policyExamples(t, "Podman")[0]), "podman run -d --network blue --name web shop") {
		h, args := hosts[i%2], strings.Fields(line)
		podman, name := h.podman(t), args[slices.Index(args, "--name")+1]
		podman(append(args[1:len(args)-1], "--rootfs", h.root, "/bin/busybox", "sleep", "1000")...)
		defer podman("rm", "-f", "-t", "0", name)
		ns, err := link.OpenNamespace("/proc/" + podman("inspect", "--format", "{{.State.Pid}}", name) + "/ns/net")
		linktest.Must(t, err)
		defer ns.Close()
		p.add(name, ns)
	}
	p.await(t, "with the policy", p.matrix(onlyToDatabase(true, "api-1")))
}

// get asks a web server from the host.
func (h *toolHost) get(t *testing.T, at, path string) string {
	t.Helper()
	var out []byte
	if err := h.host.Do(func() error {
		c, err := net.DialTimeout("tcp", at, 5*time.Second)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.SetDeadline(deadline()); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(c, "GET %s HTTP/1.0\r\n\r\n", path); err != nil {
			return err
		}
		out, err = io.ReadAll(c)
		return err
	}); err != nil {
		t.Errorf("ask %s: %v", at, err)
	}
	return string(out)
}

// only returns the address of the only endpoint.
func (h *toolHost) only() string {
	h.t.Helper()
	all := h.ends()
	if len(all) != 1 {
		h.t.Fatalf("the endpoints are %v, and should be one", all)
	}
	for _, e := range all {
		return e.Ips[0]
	}
	return ""
}

// lateConf is the folder in which containerd looks for the network of a kubelet's containers.
func (h *toolHost) lateConf() string { return filepath.Join(h.dir, "late") }

// becomesReady installs the network while containerd runs, and waits until it reports NetworkReady.
func (h *toolHost) becomesReady(t *testing.T) {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", h.dir+"/c.sock")
	}}
	defer transport.CloseIdleConnections()
	status := connect.NewClient[emptypb.Empty, emptypb.Empty](&http.Client{Transport: transport}, "http://containerd/runtime.v1.RuntimeService/Status", connect.WithGRPC())
	ready := func() (bool, string) {
		res, err := status.CallUnary(within(t), connect.NewRequest(&emptypb.Empty{}))
		if err != nil {
			return false, err.Error()
		}
		text := string(res.Msg.ProtoReflect().GetUnknown())
		return strings.Contains(text, "NetworkReady\x10\x01"), fmt.Sprintf("%q", text) // the field behind the name is true
	}
	settled(t, "containerd to miss a network", func() (bool, string) {
		is, text := ready()
		return !is && strings.Contains(text, "NetworkReady"), text
	})
	plugin, err := filepath.EvalSymlinks(filepath.Join(h.bin, "overlayd"))
	if err != nil {
		t.Fatal(err)
	}
	h.ctl("cni", "install", network, "--plugin", plugin, "--bin-dir", h.bin, "--config-dir", h.lateConf())
	began := time.Now()
	settled(t, "containerd to be ready", ready)
	t.Logf("containerd was ready %v after the network was installed", time.Since(began))
}

// containerd starts the daemon for the host.
func (h *toolHost) containerd() {
	h.t.Helper()
	file := filepath.Join(h.dir, "containerd.toml")
	config := fmt.Sprintf("version = 2\n[plugins.\"io.containerd.grpc.v1.cri\".cni]\nbin_dir = %q\nconf_dir = %q\n", h.bin, h.lateConf())
	if err := errors.Join(os.Mkdir(h.lateConf(), 0o755), os.WriteFile(file, []byte(config), 0o600)); err != nil {
		h.t.Fatal(err)
	}
	log, err := os.Create(filepath.Join(h.dir, "log"))
	if err != nil {
		h.t.Fatal(err)
	}
	cmd := exec.Command("containerd", "-c", file, "--root", h.dir+"/data", "--state", h.dir+"/state", "-a", h.dir+"/c.sock", "-l", "warn")
	cmd.Stdout, cmd.Stderr = log, log
	if err := h.host.Start(cmd); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Signal(unix.SIGTERM)
		_ = cmd.Wait()
		if b, _ := os.ReadFile(log.Name()); h.t.Failed() {
			h.t.Logf("log of containerd:\n%s", b[max(0, len(b)-4000):])
		}
		log.Close()
	})
	settled(h.t, "containerd", func() (bool, string) {
		out, err := h.run("ctr", "-a", h.dir+"/c.sock", "version")
		return err == nil, out
	})
}

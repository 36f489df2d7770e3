//go:build e2e

package interop

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// pluginHost calls the plugin as a runtime does, without the cache of a CNI library.
type pluginHost struct {
	*member
	plugin string
}

// newPluginHost makes a cluster of one host with the networks blue, red, dual (both families) and back (internal), and a host that
// is not in it.
func newPluginHost(t *testing.T) (h pluginHost, outsider *member) {
	all, _ := places(t, lab.IPv4, 2, nil)
	h = pluginHost{all[0], filepath.Join(pluginFolder(t), "overlayd")}
	h.start()
	join(t, all[:1], 1)
	h.ctl("network", "create", "blue", "--subnet", "10.42.0.0/24")
	h.ctl("network", "create", "red", "--subnet", "10.43.0.0/24")
	h.ctl("network", "create", "back", "--subnet", "10.44.0.0/24", "--internal")
	h.ctl("network", "create", "dual", "--subnet", "10.45.0.0/24", "--subnet", "fd00:45::/64")
	return h, all[1]
}

// begin starts the plugin. The function waits for its stdout and stderr.
func (h pluginHost) begin(stdin string, env []string, args ...string) func() (string, error) {
	var out bytes.Buffer
	cmd := exec.Command(h.plugin, args...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = env, strings.NewReader(stdin), &out, &out
	linktest.Must(h.t, h.host.Start(cmd))
	return func() (string, error) { err := cmd.Wait(); return out.String(), err }
}

// cni runs a command for the container in a named namespace. The interface is called after the list.
func (h pluginHost) cni(command, netns, list, keys string) (string, error) {
	config := fmt.Sprintf(`{"cniVersion":"1.1.0","name":%q,"type":"overlayd","socket":%q,%s}`, list, h.socket, keys)
	return h.begin(config, []string{
		"CNI_COMMAND=" + command, "CNI_CONTAINERID=" + netns, "CNI_NETNS=/run/netns/" + netns, "CNI_IFNAME=" + list + "0", "CNI_PATH=/",
	})()
}

func (h pluginHost) must(t *testing.T, command, netns, list, keys string) string {
	t.Helper()
	out, err := h.cni(command, netns, list, keys)
	if err != nil {
		t.Fatalf("%s on %s: %v\n%s", command, list, err, out)
	}
	return out
}

// podmanNetwork is a network as netavark passes it.
func (h pluginHost) podmanNetwork(name, more string) string {
	return fmt.Sprintf(`{"name":%q,"driver":"overlayd","options":{"socket":%q}%s}`, name, h.socket, more)
}

func podmanContainer(id, network, more string) string {
	return fmt.Sprintf(`{"container_id":%q,"container_name":%[1]q,"network":%s,"network_options":{"interface_name":"eth0"}%s}`, id, network, more)
}

// webServer makes a container that answers on port 80.
func webServer(t *testing.T) string {
	name := linktest.Named(t, "web")
	ns, err := link.OpenNamespace(name)
	linktest.Must(t, err)
	defer ns.Close()
	on(t, ns, func() error { linktest.Serve(t, 80); return nil })
	return name
}

// TestCNIPortsOnSeveralNetworks passes the same ports to each network of a container, as runtimes do.
func TestCNIPortsOnSeveralNetworks(t *testing.T) {
	h, outsider := newPluginHost(t)
	linktest.Lock(t)
	ports := func(network, hostIP string) string {
		return fmt.Sprintf(`"network":%q,"runtimeConfig":{"portMappings":[{"hostPort":8080,"containerPort":80,"hostIP":%q}]}`, network, hostIP)
	}
	web := webServer(t)
	do := func(command string, networks ...string) {
		t.Helper()
		for _, n := range networks {
			h.must(t, command, web, n, ports(n, ""))
		}
	}
	at := h.address() + ":8080"
	// publishedOn waits until just this network publishes the port; "" = none does.
	publishedOn := func(want string) {
		t.Helper()
		settled(t, "the port to be published on "+want, func() (bool, string) {
			var list struct {
				Endpoints []struct {
					Network   string
					Published []string
				}
			}
			linktest.Must(t, json.Unmarshal([]byte(h.ctl("endpoint", "ls", "-o", "json")), &list))
			got := ""
			for _, e := range list.Endpoints {
				got += strings.Repeat(e.Network, len(e.Published))
			}
			return got == want, got
		})
		if want != "" {
			answered(t, outsider.host, "tcp", at)
		}
	}

	if out := h.must(t, "ADD", web, "back", ports("back", "")); !strings.Contains(out, "network back is internal") {
		t.Errorf("ADD gives no warning for a port that is not published:\n%s", out)
	}
	publishedOn("")
	do("ADD", "blue", "red")
	publishedOn("blue")
	if out, err := h.cni("ADD", linktest.Named(t, "rival"), "red", ports("red", "")); err == nil || !strings.Contains(out, "8080") {
		t.Errorf("another container gets the port: %v\n%s", err, out)
	}
	h.kill()
	h.start()
	publishedOn("blue")
	do("DEL", "blue")
	publishedOn("red")
	do("DEL", "back")
	do("ADD", "back", "blue")
	publishedOn("red")

	h.ctl("network", "update", "red", "--internal")
	publishedOn("blue")
	do("DEL", "blue")
	publishedOn("")
	h.ctl("network", "update", "red", "--internal=false")
	publishedOn("red")
	do("ADD", "dual") // which serves IPv6 clients too
	publishedOn("dual")

	// What an operator unpublishes does not come back by another network.
	for _, e := range h.ends() {
		if e.Interface == "dual0" {
			h.ctl("endpoint", "update", "dual", e.Id, "--unpublish", "8080")
		}
	}
	do("DEL", "dual")
	publishedOn("")
	do("DEL", "red", "back")

	// An unspecified address keeps its family.
	const six = "[2001:db8::1]:8080"
	on(t, h.host, func() error { return link.AddAddress("lo", netip.MustParsePrefix("2001:db8::1/128")) })
	for _, c := range []struct{ hostIP, open, closed string }{{"0.0.0.0", at, six}, {"::", six, at}} {
		h.must(t, "ADD", web, "dual", ports("dual", c.hostIP))
		answered(t, h.host, "tcp", c.open)
		on(t, h.host, func() error {
			if linktest.Ask(t, "tcp", netip.MustParseAddrPort(c.closed)) != "" {
				t.Errorf("a port published on %s answers at %s", c.hostIP, c.closed)
			}
			return nil
		})
		do("DEL", "dual")
	}
}

// TestCNICleanup checks that GC removes only what is stale, and that DEL and teardown work with any configuration.
func TestCNICleanup(t *testing.T) {
	h, _ := newPluginHost(t)
	linktest.Lock(t)
	const blue = `"network":"blue"`
	ns := map[string]string{}
	for _, name := range []string{"valid", "stale", "deleted", "shared", "earlier", "other", "podman"} {
		ns[name] = linktest.Named(t, name)
	}
	for _, name := range []string{"valid", "stale", "shared", "earlier"} {
		h.must(t, "ADD", ns[name], "blue", blue)
	}
	h.must(t, "ADD", ns["other"], "vpn", blue+`,"router":true`)
	h.must(t, "ADD", ns["deleted"], "vpn", blue)
	if out, err := h.begin(podmanContainer(ns["podman"], h.podmanNetwork("blue", ""), ""), nil, "setup", "/run/netns/"+ns["podman"])(); err != nil {
		t.Fatalf("setup: %v\n%s", err, out)
	}
	// Earlier releases leave no mark on the interface.
	linktest.Must(t, exec.Command("ip", "-n", ns["earlier"], "link", "set", "blue0", "alias", "").Run())
	// Another runtime uses the same list, and its container runs.
	sleep := exec.Command("sleep", "1000")
	linktest.In(t, ns["shared"], func() { linktest.Must(t, sleep.Start()) })
	defer func() { _, _ = sleep.Process.Kill(), sleep.Wait() }()
	linktest.Delete(t, ns["deleted"])
	attached := func(name string) bool {
		return strings.Contains(h.ctl("endpoint", "ls", "-o", "json"), `"/run/netns/`+ns[name]+`"`)
	}

	if out, err := h.cni("GC", "", "blue", blue+`,"cni.dev/valid-attachments":"all"`); err == nil || !attached("stale") {
		t.Errorf("GC goes on without a readable list: %v\n%s", err, out)
	}
	h.must(t, "GC", "", "blue", fmt.Sprintf(`%s,"cni.dev/valid-attachments":[{"containerID":%q,"ifname":"blue0"}]`, blue, ns["valid"]))
	for name := range ns {
		if want := name != "stale"; name != "deleted" && attached(name) != want {
			t.Errorf("after GC, the container %q is attached: %v", name, !want)
		}
	}
	settled(t, "the endpoint of the deleted namespace to go", func() (bool, string) { return !attached("deleted"), "it is there" })

	for _, keys := range []string{
		blue + `,"runtimeConfig":{"portMappings":[{"hostPort":3868,"containerPort":3868,"protocol":"sctp"}]}`,
		blue + `,"runtimeConfig":{"ips":["ten"],"aliases":7}`,
		blue + `,"router":"true","prevResult":[]`,
		`"network":"gone"`,
		`"netwrok":"blue"`,
	} {
		h.must(t, "ADD", ns["stale"], "blue", blue)
		if out, err := h.cni("ADD", linktest.Named(t, "refused"), "blue", keys); err == nil {
			t.Errorf("ADD takes %s:\n%s", keys, out)
		}
		if h.must(t, "DEL", ns["stale"], "blue", keys); attached("stale") {
			t.Errorf("DEL with %s leaves the endpoint", keys)
		}
	}
	sctp := podmanContainer(ns["podman"], h.podmanNetwork("blue", ""), `,"port_mappings":[{"container_port":1,"host_port":1,"protocol":"sctp"}]`)
	if out, err := h.begin(sctp, nil, "teardown", "/run/netns/"+ns["podman"])(); err != nil || attached("podman") {
		t.Errorf("teardown with an SCTP port: %v\n%s", err, out)
	}
}

// TestCNIOptions checks that no option is silently ignored, and that the plugin waits for a daemon that is starting.
func TestCNIOptions(t *testing.T) {
	h, _ := newPluginHost(t)
	linktest.Lock(t)
	netns := linktest.Named(t, "c")
	for _, c := range []struct{ network, more, refusal string }{
		{"back", `,"internal":true`, ""},
		{"dual", `,"ipv6_enabled":true`, ""},
		{"blue", `,"internal":true`, "overlayctl network update blue --internal"},
		{"blue", `,"ipv6_enabled":true`, "leave out --ipv6"},
		{"blue", `,"routes":[{"destination":"10.9.0.0/24","gateway":"10.42.0.9"}]`, "leave out --route"},
	} {
		if out, err := h.begin(h.podmanNetwork(c.network, c.more), nil, "create")(); (err != nil) != (c.refusal != "") || !strings.Contains(out, c.refusal) {
			t.Errorf("create %s with %s: %v\n%s", c.network, c.more, err, out)
		}
	}
	h.ctl("network", "update", "back", "--internal=false")
	internal := podmanContainer("c", h.podmanNetwork("back", `,"internal":true`), "")
	if out, err := h.begin(internal, nil, "setup", "/run/netns/"+netns)(); err == nil || !strings.Contains(out, "internal in Podman") {
		t.Errorf("setup on a network that is not internal any more: %v\n%s", err, out)
	}

	out := h.must(t, "ADD", netns, "blue", `"network":"blue","mtu":1300,"prevResult":{"interfaces":[{"name":"first"}]}`)
	for _, want := range []string{`key "mtu" is ignored`, `"name": "first"`, `"interface": 1`} {
		if !strings.Contains(out, want) {
			t.Errorf("ADD does not say %s:\n%s", want, out)
		}
	}

	// After a reboot, a container with a restart policy finds its name taken by its earlier endpoint.
	before := linktest.Named(t, "before")
	if out, err := h.begin(podmanContainer("p", h.podmanNetwork("red", ""), ""), nil, "setup", "/run/netns/"+before)(); err != nil {
		t.Fatalf("setup: %v\n%s", err, out)
	}
	h.kill()
	linktest.Delete(t, before)
	h.edit(func(text string) string { return strings.ReplaceAll(text, `"boot": "`, `"boot": "earlier`) })
	// The daemon of a test gets a new socket at each start.
	h.socket = filepath.Join(t.TempDir(), "s")
	socket := h.socket
	waits := map[string]func() (string, error){
		"setup": h.begin(podmanContainer("p", h.podmanNetwork("red", ""), ""), nil, "setup", "/run/netns/"+linktest.Named(t, "p")),
		"ADD": h.begin(fmt.Sprintf(`{"cniVersion":"1.0.0","name":"red","type":"overlayd","network":"red","socket":%q}`, socket), []string{
			"CNI_COMMAND=ADD", "CNI_CONTAINERID=c", "CNI_NETNS=/run/netns/" + netns, "CNI_IFNAME=red0", "CNI_PATH=/",
		}),
	}
	h.start()
	linktest.Must(t, os.Symlink(h.socket, socket))
	for command, wait := range waits {
		if out, err := wait(); err != nil {
			t.Errorf("%s while the daemon starts: %v\n%s", command, err, out)
		}
	}
}

// TestPodmanOnSeveralNetworks connects and disconnects a running container whose port Podman holds open.
func TestPodmanOnSeveralNetworks(t *testing.T) {
	h := toolHosts(t, 1, "podman", "runc")[0]
	h.ctl("network", "create", "red", "--subnet", "10.43.0.0/24")
	h.ctl("network", "create", "back", "--subnet", "10.44.0.0/24", "--internal")
	plugin, err := os.Readlink(filepath.Join(h.bin, "overlayd"))
	linktest.Must(t, err)
	for _, n := range []string{"red", "back"} {
		h.ctl("cni", "install", n, "--plugin", plugin, "--bin-dir", h.bin, "--config-dir", h.conf)
	}
	podman := h.podman(t)
	podman("run", "-d", "--network", "back,blue", "--name", "web", "-p", "8080:80", "--rootfs", h.root, "/bin/busybox", "httpd", "-f", "-h", "/etc")
	defer podman("rm", "-f", "-t", "0", "web")
	for _, step := range []string{"connect red", "disconnect blue", "reload", "disconnect back"} {
		podman(strings.Fields("network " + step + " web")...)
		if out := h.get(t, h.address()+":8080", "/hello"); !strings.HasSuffix(out, "hello") {
			t.Errorf("after %s, the published port answers %q", step, out)
		}
	}
}

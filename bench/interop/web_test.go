//go:build e2e

package interop

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/engine"
	lab "github.com/overlayd/overlayd/bench/testbed"
)

// page is the 10 MB file that the web servers serve.
var page = bytes.Repeat([]byte("overlayd\n\r"), megabyte)

// website is a nginx.
type website struct{ dir string }

// nginx starts a web server on port 80 of a host or container.
func nginx(t *testing.T, p place) *website {
	t.Helper()
	w := &website{t.TempDir()}
	program, err := exec.LookPath("nginx")
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip("install nginx-light")
	}
	config := strings.ReplaceAll(`
		daemon off; master_process off; pid DIR/pid;
		events { }
		http {
			access_log DIR/access;
			client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
			server { listen 80; root DIR; }
		}`, "DIR", w.dir)
	if err := errors.Join(os.WriteFile(filepath.Join(w.dir, "page"), page, 0o644), os.WriteFile(filepath.Join(w.dir, "config"), []byte(config), 0o644)); err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	cmd := exec.Command(program, "-e", "stderr", "-c", filepath.Join(w.dir, "config"))
	cmd.Stdout, cmd.Stderr = &said, &said
	on(t, p, cmd.Start)
	t.Cleanup(func() {
		_ = cmd.Process.Signal(unix.SIGTERM) // fails when it has ended
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("nginx says:\n%s", said.String())
		}
	})
	settled(t, "nginx", func() (bool, string) {
		_, err := os.Stat(filepath.Join(w.dir, "pid"))
		return err == nil, "no process ID in its file"
	})
	return w
}

// visitors are the addresses in the log of the server, each once.
func (w *website) visitors(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(w.dir, "access"))
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, line := range lines(string(text)) {
		if a, _, _ := strings.Cut(line, " "); !strings.Contains(strings.Join(out, " "), a) {
			out = append(out, a)
		}
	}
	return strings.Join(out, " ")
}

// visitor fetches the page repeatedly over one connection.
type visitor struct {
	t      *testing.T
	url    string
	client http.Client
	dials  int
}

func visit(t *testing.T, from place, server string) *visitor {
	v := &visitor{t: t, url: "http://" + server + "/page"}
	transport := &http.Transport{DialContext: func(ctx context.Context, network, address string) (c net.Conn, err error) {
		v.dials++
		err = from.Do(func() error {
			c, err = new(net.Dialer).DialContext(ctx, network, address)
			return err
		})
		return c, err
	}}
	v.client = http.Client{Transport: transport, Timeout: time.Minute}
	t.Cleanup(transport.CloseIdleConnections)
	return v
}

func (v *visitor) fetch(when string) {
	v.t.Helper()
	r, err := v.client.Get(v.url)
	if err != nil {
		v.t.Fatalf("%s: %v", when, err)
	}
	defer r.Body.Close()
	got, err := io.ReadAll(r.Body)
	if err != nil || !bytes.Equal(got, page) {
		v.t.Fatalf("%s: %s has %d bytes, or others than it ought to have: %v", when, v.url, len(got), err)
	}
	if v.dials != 1 {
		v.t.Fatalf("%s: the connection to %s has broken", when, v.url)
	}
}

// TestWebServers tests HTTP from a container to an external server, and to a published port. Existing and new
// connections work while the daemon is stopped, killed and restarted.
func TestWebServers(t *testing.T) {
	all, _ := members(t, lab.IPv4, 2, nil)
	m, outsider := all[0], all[1]
	join(t, all[:1], 1)
	m.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	c := attach(t, all[:1])[0]
	m.ctl("endpoint", "update", network, "web1", "--publish", "8080:80")
	far, near := nginx(t, outsider.host), nginx(t, c)
	both := func() [2]*visitor {
		return [2]*visitor{visit(t, c, outsider.address()+":80"), visit(t, outsider.host, m.address()+":8080")}
	}
	lasting := both()
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"at first", func() {}},
		{"while the daemon is stopped", func() { m.daemon.terminate(t) }},
		{"after it was started", m.start},
		{"after it was killed", m.kill},
		{"after it was started again", m.start},
	} {
		step.do()
		for i, v := range both() {
			lasting[i].fetch(step.name)
			v.fetch(step.name + ", by a new connection")
		}
	}
	if got := far.visitors(t); got != m.address() {
		t.Errorf("the server outside was visited by %s, want %s", got, m.address())
	}
	if got := near.visitors(t); got != outsider.address() {
		t.Errorf("the server in the container was visited by %s, want %s", got, outsider.address())
	}
}

// TestDockerBehindNarrowUplink downloads into a Docker bridge container over an uplink with a smaller MTU and no ICMP
// errors. An overlayd container must work too, although Docker drops other forwarded traffic.
func TestDockerBehindNarrowUplink(t *testing.T) {
	root(t)
	e, err := engine.New(engine.Bridge)
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	all, _ := places(t, lab.IPv4, 2, func(sc *lab.Scenario) { sc.Hosts[0].MTU, sc.Router.DropICMP = 1450, lab.DropAll })
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
	h, outsider := &dockerHost{all[0], e}, all[1]
	nginx(t, outsider.host)
	h.startEngine()
	h.more = h.drives() + "clamp_mss: [docker0]\n"
	h.start()
	url := "http://" + outsider.address() + "/page"
	if got := h.docker("run", "--rm", engine.Image, "busybox", "sh", "-c", "busybox timeout 30 busybox wget -q -O - "+url+" | busybox wc -c"); got != fmt.Sprint(len(page)) {
		t.Errorf("a container of Docker has got %s bytes", got)
	}
	if text := h.ctl("mtu"); !strings.Contains(text, "docker0") {
		t.Errorf("overlayctl mtu says\n%s", text)
	}

	join(t, all[:1], 1)
	h.ctl("network", "create", network, "--subnet", "10.42.0.0/24")
	c := attach(t, all[:1])[0]
	visit(t, c, outsider.address()+":80").fetch("under Docker's FORWARD policy")
	if text := h.ctl("cluster", "status"); strings.Contains(text, "FORWARD") {
		t.Errorf("egress works, and it says\n%s", text)
	}
	dockerOutside(t, h, outsider)
}

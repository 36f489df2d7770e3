package lab

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

const transferSize = 10_000_000 // bytes

// move is the story of a stack that moves from Docker's overlay to overlayd.
type move struct {
	*demo
	hosts            []*testbed.Host // Swarm nodes
	manager, outside *testbed.Host
	urls             []string // the published port on each host
}

func (d *demo) move(ctx context.Context) error {
	all := d.lab.Hosts()
	m := &move{demo: d, hosts: all[:len(all)-1], manager: all[0], outside: all[len(all)-1]}
	for _, h := range m.hosts {
		url := fmt.Sprintf("http://%v:%d/", publicAddress(h), shopPort)
		m.urls = append(m.urls, url, url+"mail")
	}
	var l net.Listener
	if err := m.outside.Do(func() (err error) { l, err = net.Listen("tcp", ":80"); return err }); err != nil {
		return err
	}
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, transferSize)) }),
	}
	defer server.Close()
	go server.Serve(l)
	for _, part := range []func(context.Context) error{m.before, m.setUp, m.after, m.update, m.restart} {
		if err := part(ctx); err != nil {
			tasks, _ := m.ask(ctx, "stack", "ps", "--no-trunc", "--format", "{{.Name}}: {{.CurrentState}} {{.Error}}", "shop")
			return fmt.Errorf("%w\n%s%s", err, tasks, m.manager.LogTail())
		}
	}
	return nil
}

// ask runs docker on the manager without printing the command.
func (m *move) ask(ctx context.Context, args ...string) (string, error) {
	return m.engines[m.manager.Name()].Run(ctx, nil, args...)
}

// await waits until a docker command prints want.
func (m *move) await(ctx context.Context, what string, h *testbed.Host, want string, args ...string) error {
	return testbed.Await(ctx, what, func(ctx context.Context) (bool, error) {
		loop.Sleep(ctx, 200*time.Millisecond) // each command is a process
		out, err := m.engines[h.Name()].Run(ctx, nil, args...)
		return out == want, err
	})
}

func (m *move) deploy(ctx context.Context, stack string) error {
	printCommand(m.Page, time.Since(m.start), m.manager.Name(), "docker stack deploy -c shop.yaml shop")
	manager := m.engines[m.manager.Name()]
	if _, err := manager.Run(ctx, []byte(stack), "stack", "deploy", "--resolve-image", "never", "-c", "-", "shop"); err != nil {
		return err
	}
	return m.await(ctx, "all tasks", m.manager, "2/2\n1/1\n2/2", "service", "ls", "--format", "{{.Replicas}}")
}

// task opens the network namespace of a service's task on a host, and returns its address too.
func (m *move) task(ctx context.Context, h *testbed.Host, service string) (ns *link.Namespace, address string, err error) {
	e := m.engines[h.Name()]
	id, err := e.Run(ctx, nil, "ps", "--quiet", "--latest", "--filter", "status=running", "--filter", "name=shop_"+service)
	if err != nil {
		return nil, "", err
	}
	out, err := e.Run(ctx, nil, "inspect", "--format",
		"{{.NetworkSettings.SandboxKey}} {{.NetworkSettings.Networks.shop_default.IPAddress}}", id)
	if err != nil {
		return nil, "", err
	}
	path, address, _ := strings.Cut(out, " ")
	ns, err = link.OpenNamespace(path)
	return ns, address, err
}

// transfers uploads from a mail task to a web task on another host, and to the address web if set. It also downloads
// from outside.
func (m *move) transfers(ctx context.Context, web string, limit time.Duration) (upload, download, err error) {
	mail, _, err := m.task(ctx, m.hosts[1], "mail")
	if err != nil {
		return nil, nil, err
	}
	defer mail.Close()
	ns, other, err := m.task(ctx, m.hosts[2], "web")
	if err != nil {
		return nil, nil, err
	}
	defer ns.Close()
	var both sync.WaitGroup
	both.Go(func() { _, download = request(ctx, mail, fmt.Sprint("http://", publicAddress(m.outside)), nil, limit) })
	for _, to := range slices.Compact([]string{other, cmp.Or(web, other)}) {
		_, failed := request(ctx, mail, "http://"+to+":8080/upload", make([]byte, transferSize), limit)
		upload = cmp.Or(upload, failed)
	}
	both.Wait()
	return upload, download, nil
}

func outcome(err error) string {
	if err == nil {
		return grouped(transferSize) + " bytes arrive"
	}
	return err.Error()
}

func (m *move) before(ctx context.Context) error {
	archive, err := shopArchive(ctx)
	if err != nil {
		return err
	}
	m.Section("A stack on Docker's overlay",
		"nginx forwards to the services web and mail, with two replicas each. The Swarm uses its default ports.")
	if err := m.formSwarm(ctx, m.hosts); err != nil {
		return err
	}
	for _, e := range m.engines {
		if _, err := e.Run(ctx, archive, "import", "-", shopImage); err != nil {
			return err
		}
	}
	if err := m.await(ctx, "all nodes", m.manager, "Ready\nReady\nReady", "node", "ls", "--format", "{{.Status}}"); err != nil {
		return err
	}
	if err := m.deploy(ctx, shopStack); err != nil {
		return err
	}
	_, download, err := m.transfers(ctx, "", hangTime*time.Second)
	m.check(os.IsTimeout(download), "a download of 10 MB from outside to hang", outcome(download))
	return err
}

func (m *move) setUp(ctx context.Context) error {
	m.Section("The move", "One command prepares each host. The stack file gets `driver: overlayd:swarm`. "+
		"Docker does not change a network that exists, so the stack is removed first.")
	command := []string{"docker", "setup"}
	for _, h := range m.hosts {
		e := m.engines[h.Name()]
		out, err := h.Overlayctl(ctx, slices.Concat(command, []string{"--engine", e.Socket(), "--driver", e.Plugin()})...)
		if err != nil {
			return err
		}
		if line := regexp.MustCompile(`docker setup --token (\S+).*`).FindStringSubmatch(out); line != nil {
			command, out = strings.Fields(line[0]), strings.ReplaceAll(out, line[1], "TOKEN")
		}
		m.quote(out)
	}
	if _, err := m.docker(ctx, m.manager, "stack", "rm", "shop"); err != nil {
		return err
	}
	for _, h := range m.hosts {
		if err := m.await(ctx, "the old network to go", h, "", "network", "ls", "--quiet", "--filter", "name=shop_default"); err != nil {
			return err
		}
	}
	// A node reports a new plugin within 20 s. Until then the Swarm puts all tasks on the others.
	nodes, err := m.ask(ctx, "node", "ls", "--quiet")
	if err != nil {
		return err
	}
	for node := range strings.FieldsSeq(nodes) {
		const has = `{{range .Description.Engine.Plugins}}{{if eq .Name "overlayd:swarm"}}yes{{end}}{{end}}`
		if err := m.await(ctx, "the Swarm to know the plugin", m.manager, "yes", "node", "inspect", "--format", has, node); err != nil {
			return err
		}
	}
	return m.deploy(ctx, strings.Replace(shopStack, "driver: overlay", "driver: overlayd:swarm", 1))
}

func (m *move) after(ctx context.Context) error {
	m.Section("The same stack on overlayd",
		"The published port answers on every host. nginx has resolved web and mail once, to their service addresses.")
	for _, url := range m.urls {
		if err := testbed.Await(ctx, "an answer from "+url, func(ctx context.Context) (bool, error) {
			_, err := request(ctx, m.outside, url, nil, time.Second)
			return true, err
		}); err != nil {
			return err
		}
	}
	out, err := m.manager.Overlayctl(ctx, "service", "ls")
	if err != nil {
		return err
	}
	m.quote(out)
	vip, err := m.ask(ctx, "service", "inspect", "--format", "{{(index .Endpoint.VirtualIPs 0).Addr}}", "shop_web")
	if err != nil {
		return err
	}
	vip, _, _ = strings.Cut(vip, "/")
	upload, download, err := m.transfers(ctx, vip, testbed.Patience)
	if err != nil {
		return err
	}
	m.check(upload == nil, "an upload of 10 MB between services to work", outcome(upload))
	m.check(download == nil, "a download of 10 MB from outside to work", outcome(download))
	_, upload = request(ctx, m.outside, m.urls[2]+"upload", make([]byte, transferSize), testbed.Patience)
	m.check(upload == nil, "an upload of 10 MB to the published port of "+m.hosts[1].Name()+" to work", outcome(upload))
	return nil
}

func (m *move) update(ctx context.Context) error {
	m.Section("A rolling update", "Clients outside send 20 requests a second, to all hosts in turn.")
	v, err := visit(ctx, m.outside, m.urls, func() error {
		update := []string{"service", "update", "--detach", "--no-resolve-image", "--env-add", "VERSION=2", "shop_web"}
		if _, err := m.docker(ctx, m.manager, update...); err != nil {
			return err
		}
		return m.await(ctx, "the end of the update", m.manager, "completed", "service", "inspect", "--format",
			"{{.UpdateStatus.State}}", "shop_web")
	})
	m.check(len(v.failed) == 0 && len(v.answered) > 2, "no request to fail", v.String())
	return err
}

func (m *move) restart(ctx context.Context) error {
	m.Section("Restarts of overlayd", "Each daemon is killed and started again, under the same requests.")
	v, err := visit(ctx, m.outside, m.urls, func() error {
		for _, h := range m.hosts {
			if err := h.KillOverlayd(); err != nil {
				return err
			}
			loop.Sleep(ctx, time.Second) // the outage
			if err := h.StartOverlayd(ctx); err != nil {
				return err
			}
		}
		return nil
	})
	m.check(len(v.failed) == 0 && len(v.answered) > 2, "no request to fail", v.String())
	return err
}

package lab

import (
	"context"
	"fmt"
	"time"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/testbed"
)

const (
	smallFile, largeFile = 6, 1 << 20 // bytes that the container web serves
	hangTime             = 5          // seconds after which a transfer counts as hanging
	ownOverlay           = "plain"    // the network of Docker's own driver
)

// serve is the command of the container web. It serves two files over HTTP.
var serve = []string{"busybox", "sh", "-c", fmt.Sprintf("busybox mkdir /www; echo small > /www/small; "+
	"busybox yes | busybox head -c %d > /www/large; exec busybox httpd -f -h /www", largeFile)}

// swarm runs the story of a Swarm whose path MTU is below its link MTU.
func (d *demo) swarm(ctx context.Context) error {
	hosts := d.lab.Hosts()
	server, client := hosts[0], hosts[len(hosts)-1]
	d.Section("A Docker Swarm", "Each host gets a Docker engine of its own. "+
		"The Swarm's own VXLAN takes port 4790, because not every kernel lets overlayd share 4789.")
	if err := d.formSwarm(ctx, hosts, "--data-path-port", "4790"); err != nil {
		return err
	}
	for _, h := range hosts {
		e := d.engines[h.Name()]
		if _, err := h.Overlayctl(ctx, "docker", "install-swarm-plugin", "--engine", e.Socket(), "--driver", e.Plugin()); err != nil {
			return err
		}
	}
	size := d.lab.Scenario().Router.MTU
	d.Section("Two networks",
		fmt.Sprintf("%s is a network of Docker's own driver. blue is one of overlayd, which the Swarm calls blue_swarm. "+
			"The containers web on %s and client on %s are on both.", ownOverlay, server.Name(), client.Name()))
	if _, err := server.Overlayctl(ctx, "network", "create", "blue", "--subnet", "10.42.0.0/24"); err != nil {
		return err
	}
	if _, err := d.docker(ctx, server, "network", "create", "--driver", "overlay", "--attachable", ownOverlay); err != nil {
		return err
	}
	if err := testbed.Await(ctx, "blue_swarm in the Swarm", func(ctx context.Context) (bool, error) {
		_, err := d.engines[server.Name()].Run(ctx, nil, "network", "inspect", "blue_swarm")
		return err == nil, err
	}); err != nil {
		return err
	}
	sleep := []string{"busybox", "sleep", "1000"}
	for _, c := range []struct {
		host *testbed.Host
		name string
		does []string
	}{{server, "web", serve}, {client, "client", sleep}} {
		args := append([]string{"run", "--detach", "--name", c.name, "--network", ownOverlay, engine.Image}, c.does...)
		if _, err := d.docker(ctx, c.host, args...); err != nil {
			return err
		}
		if _, err := d.docker(ctx, c.host, "network", "connect", "blue_swarm", c.name); err != nil {
			return err
		}
	}
	took, _, err := d.prove(ctx, hosts, size)
	if err != nil {
		return err
	}
	d.timely(fmt.Sprintf("overlayd to know that the path carries %d bytes", size), proveTime, took)

	d.Section("A small request and a large one",
		fmt.Sprintf("client asks web for a file of %d bytes and for one of %s, by the address of web on each of the networks.",
			smallFile, grouped(largeFile)))
	small, large, err := d.fetchBoth(ctx, server, client, ownOverlay)
	if err != nil {
		return err
	}
	d.check(small == smallFile && large < largeFile, "Docker's own overlay to carry the small file, and to hang with the large one",
		fmt.Sprintf("%s and %s bytes", grouped(small), grouped(large)))
	small, large, err = d.fetchBoth(ctx, server, client, "blue_swarm")
	if err != nil {
		return err
	}
	d.check(small == smallFile && large == largeFile, "the network of overlayd to carry both",
		fmt.Sprintf("%s and %s bytes", grouped(small), grouped(large)))
	return nil
}

// fetchBoth downloads both files from web to client over a network, and returns the bytes received of each.
func (d *demo) fetchBoth(ctx context.Context, server, client *testbed.Host, network string) (small, large uint64, err error) {
	at, err := d.engines[server.Name()].Run(ctx, nil, "inspect", "--format",
		fmt.Sprintf("{{(index .NetworkSettings.Networks %q).IPAddress}}", network), "web")
	if err != nil {
		return 0, 0, err
	}
	for _, f := range []struct {
		name string
		got  *uint64
	}{{"small", &small}, {"large", &large}} {
		printCommand(d.Page, time.Since(d.start), client.Name(), fmt.Sprintf("(client asks for http://%s/%s)", at, f.name))
		// Avoid wget: in a busybox linked statically with glibc, it crashes if the image has no glibc.
		text, err := d.engines[client.Name()].Run(ctx, nil, "exec", "client", "busybox", "sh", "-c", fmt.Sprintf(
			`exec 2>/dev/null; busybox printf 'GET /%s HTTP/1.0\r\n\r\n' | busybox timeout %d busybox nc %s 80 | `+
				`busybox sed '1,/^.$/d' | busybox wc -c`, f.name, hangTime, at))
		if err != nil {
			return 0, 0, err
		}
		if _, err := fmt.Sscan(text, f.got); err != nil {
			return 0, 0, fmt.Errorf("read how much of %s arrived from %q: %w", f.name, text, err)
		}
	}
	return small, large, nil
}

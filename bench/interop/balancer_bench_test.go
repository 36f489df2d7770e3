//go:build e2e

package interop

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// BenchmarkServices has 500 services on three hosts, each with 20 containers. Run it with -benchtime 1x.
func BenchmarkServices(b *testing.B) {
	linktest.Need(b, "wrk", "nginx")
	hosts := costCluster(b, 3)
	_, err := hosts[0].client.CreateNetwork(b.Context(), &overlaydv1.CreateNetworkRequest{Name: network, Subnets: []string{"10.42.0.0/20"}, ServiceAddresses: true})
	linktest.Must(b, err)
	add := func(d *measured, netns string, aliases ...string) *overlaydv1.Endpoint {
		res, err := d.client.AddEndpoint(b.Context(), &overlaydv1.AddEndpointRequest{Network: network, Netns: netns, Aliases: aliases})
		linktest.Must(b, err)
		return res.Endpoint
	}
	open := func(netns string) *link.Namespace {
		ns, err := link.OpenNamespace(netns)
		linktest.Must(b, err, ns.Do(func() error { return link.SetUp("lo") }))
		b.Cleanup(func() { ns.Close() })
		return ns
	}
	var clients []*link.Namespace
	for _, d := range hosts {
		for i := range 20 {
			netns, aliases := d.container(), make([]string, 25)
			for j := range aliases {
				aliases[j] = fmt.Sprint("s", i*len(aliases)+j)
			}
			add(d, netns, aliases...)
			clients = append(clients, open(netns))
		}
	}
	server, dir := hosts[1].container(), b.TempDir()
	linktest.Must(b, os.WriteFile(dir+"/conf", []byte(strings.ReplaceAll(`daemon off; master_process off; pid DIR/pid; events {} http { access_log off;
		client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
		keepalive_requests 1000000; server { listen 80 backlog=4096; return 200 hello; } }`, "DIR", dir)), 0o600))
	web := exec.CommandContext(b.Context(), "nginx", "-e", "stderr", "-c", dir+"/conf")
	linktest.Must(b, open(server).Do(web.Start))
	b.Cleanup(func() { _ = web.Wait() })
	replica := add(hosts[1], server, "a-web")
	list, err := hosts[1].client.ListServices(b.Context(), &overlaydv1.ListServicesRequest{})
	linktest.Must(b, err)
	address := list.Services[0].Ips[0]
	await := func(want error) {
		for _, from := range clients {
			linktest.Await(b, "the change", func() bool {
				return errors.Is(from.Do(func() error {
					c, err := net.DialTimeout("tcp", address+":80", 20*time.Millisecond)
					if err == nil {
						c.Close()
					}
					return err
				}), want)
			})
		}
	}
	await(nil)

	// From the request until each of the 60 containers has seen the change in a connection.
	b.Run("change", func(b *testing.B) {
		var took []time.Duration
		for range 10 {
			start := time.Now()
			_, err := hosts[1].client.RemoveEndpoint(b.Context(), &overlaydv1.RemoveEndpointRequest{Network: network, Endpoint: replica.Id})
			linktest.Must(b, err)
			await(unix.ECONNREFUSED)
			took, start = append(took, time.Since(start)), time.Now()
			replica = add(hosts[1], server, "a-web")
			await(nil)
			took = append(took, time.Since(start))
		}
		slices.Sort(took)
		report(b, took[len(took)/2].Seconds(), "s/median")
		report(b, took[len(took)-1].Seconds(), "s/worst")
	})

	for _, connection := range []string{"keep-alive", "close"} {
		b.Run(connection, func(b *testing.B) {
			rate := func(to string) (perSecond float64) {
				linktest.Must(b, clients[0].Do(func() error {
					linktest.Setting(b, "net/ipv4/tcp_tw_reuse", "1")
					_, _ = ctflow.Delete(func(ctflow.Flow) bool { return true }) // each round starts alike
					out, err := exec.Command("wrk", "-t1", "-c32", "-d1s", "-H", "Connection: "+connection, "http://"+to).Output()
					_, text, _ := strings.Cut(string(out), "Requests/sec:")
					_, unreadable := fmt.Sscan(text, &perSecond)
					return cmp.Or(err, unreadable)
				}))
				return perSecond
			}
			var ratios []float64
			for range 15 {
				ratios = append(ratios, rate(address)/rate(replica.Ips[0]))
			}
			slices.Sort(ratios)
			report(b, ratios[len(ratios)/2], "of-direct")
		})
	}
}

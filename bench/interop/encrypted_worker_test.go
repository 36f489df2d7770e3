//go:build e2e

package interop

import (
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestWorkerAndEncryptedNetwork runs the commands that reach other hosts from a worker without containers, and then
// promotes and demotes that worker.
func TestWorkerAndEncryptedNetwork(t *testing.T) {
	all, _ := members(t, lab.IPv4, 3, nil)
	join(t, all, 1)
	manager, worker := all[0], all[2]
	manager.ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--encrypted")
	manager.ctl("network", "create", "plain", "--subnet", "10.43.0.0/24")
	containers := attach(t, all[:2])
	name := linktest.Named(t, "plain")
	all[1].ctl("endpoint", "add", "plain", "--netns", name, "--name", "open")
	open, err := link.OpenNamespace(name)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	meet(t, containers)
	whisper(t, containers)

	// shows waits until a capture has printed a text. Meanwhile containers on both networks cause drops.
	shows := func(t *testing.T, c *capturing, text string) {
		t.Helper()
		settled(t, "the capture to show "+text, func() (bool, string) {
			for ns, to := range map[*link.Namespace]string{containers[1].Namespace: "10.42.0.99:9", open: "10.43.0.99:9"} {
				on(t, ns, func() error {
					s, err := net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to)))
					if err != nil {
						return err
					}
					defer s.Close()
					_, err = s.Write(secret)
					return err
				})
			}
			got := c.out.String() + c.errs.String()
			return strings.Contains(got, text), got[max(len(got)-1000, 0):]
		})
	}
	refused := func(t *testing.T) {
		t.Helper()
		for _, args := range [][]string{{network, "--host", "n2"}, {"web1"}, {"10.42.0.12"}} {
			worker.refuses([]string{"is encrypted", "on a manager"}, append([]string{"capture", "--count", "1"}, args...)...)
		}
	}

	t.Run("capture by name", refused)
	t.Run("capture of all networks", func(t *testing.T) {
		c := worker.capture("--cluster")
		shows(t, c, "open sent")
		shows(t, c, "dropped")
		if out, _ := c.interrupt(); strings.Contains(out, "10.42.0.") {
			t.Errorf("the worker sees the encrypted network:\n%s", out)
		}
	})
	t.Run("capture on its own host", func(t *testing.T) {
		c := all[1].capture(network)
		shows(t, c, "web2 sent")
		c.interrupt()
	})
	t.Run("statistics", func(t *testing.T) {
		out, _, _ := worker.try("doctor", "--cluster", "-o", "json")
		if strings.Contains(out, string(secret)) || strings.Contains(out, hex.EncodeToString(secret)) || strings.Contains(out, "10.42.0.99") {
			t.Errorf("doctor shows traffic:\n%s", out)
		}
	})
	t.Run("flows", func(t *testing.T) {
		flows := func(m *member) (n int) {
			c := api.NewClient(m.socket)
			defer c.Close()
			res, err := c.GetLive(t.Context(), &overlaydv1.GetLiveRequest{Flows: true})
			linktest.Must(t, err)
			for _, host := range res.Figures {
				n += len(slices.DeleteFunc(host.Flows, func(f *overlaydv1.Flow) bool { return f.Network != network }))
			}
			return n
		}
		settled(t, "the manager to see both directions", func() (bool, string) { return flows(manager) >= 2, "" })
		if n := flows(worker); n > 0 {
			t.Errorf("the worker sees %d flows of the encrypted network", n)
		}
	})
	t.Run("explain", func(t *testing.T) {
		if out := worker.ctl("explain", "web2", "web1"); !strings.Contains(out, "n1") {
			t.Errorf("explain without a test packet:\n%s", out)
		}
		// The manager's request makes n2, a worker, watch n1.
		for _, m := range all[:2] {
			if out := m.ctl("explain", "web2", "web1", "--send"); !strings.Contains(out, "container web1: seen") {
				t.Errorf("%s:\n%s", m.host.Name(), out)
			}
		}
		if out, errs, _ := worker.try("explain", "web2", "web1", "--send"); !strings.Contains(strings.Join(strings.Fields(out+errs), " "), "cannot send test packets") {
			t.Errorf("the worker sent a test packet from another host:\n%s%s", out, errs)
		}
	})
	t.Run("promoted and demoted", func(t *testing.T) {
		manager.ctl("node", "promote", "n3")
		settled(t, "the new manager to capture", func() (bool, string) {
			_, errs, code := worker.try("capture", "web2", "--count", "1")
			return code == 0, errs
		})
		c := worker.capture("web2")
		shows(t, c, "web2 sent")
		settled(t, "the demotion", func() (bool, string) {
			_, errs, code := manager.try("node", "demote", "n3")
			return code == 0, errs
		})
		shows(t, c, "no longer a manager")
		_ = c.cmd.Wait() // it has failed, as its output says
		settled(t, "a refusal", func() (bool, string) {
			_, errs, code := worker.try("capture", "web1", "--count", "1")
			return code != 0, fmt.Sprint(code, errs)
		})
		refused(t)
	})
}

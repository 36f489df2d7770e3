package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/apitest"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// asPlugin in the environment makes the test binary the plugin.
const asPlugin = "OVERLAYD_TEST_AS_PLUGIN"

func TestMain(m *testing.M) {
	if os.Getenv(asPlugin) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// host is a real API server in front of a cluster in memory. The cluster has the networks blue, which has egress, and red.
// Like the daemon, the host gives each new endpoint an interface with its addresses and a default route.
type host struct {
	*apitest.Cluster
	t      *testing.T
	socket string
	stop   func()
	added  atomic.Pointer[overlaydv1.AddEndpointRequest] // the last one
}

func newHost(t *testing.T) *host {
	h := &host{t: t, Cluster: apitest.NewCluster(time.Now(), apitest.ClusterContent{
		ID:    "00000000000000c1",
		Nodes: []*overlaydv1.Node{{Id: "000000000000000a", Name: "h1", Self: true}},
		Networks: []*overlaydv1.ClusterNetwork{
			{Id: "00000000000000b1", Name: "blue", Subnets: []string{"10.42.0.0/24"}, WayOut: true},
			{Id: "00000000000000b2", Name: "red", Subnets: []string{"10.42.0.0/24", "fd42::/64"}},
		},
	})}
	h.socket, h.stop = apitest.New(apitest.Content{Cluster: h}).Serve(t)
	return h
}

// newContainerHost moves the test to a namespace of its own, where the plugin may bind ports.
func newContainerHost(t *testing.T) *host {
	linktest.Enter(t)
	return newHost(t)
}

func (h *host) AddEndpoint(ctx context.Context, req *overlaydv1.AddEndpointRequest) (*overlaydv1.AddEndpointResponse, error) {
	h.added.Store(req)
	res, err := h.Cluster.AddEndpoint(ctx, req)
	if err != nil {
		return nil, err
	}
	res.Endpoint.Resolver = "10.42.0.254"
	return res, inNamespace(req.Netns, func(n *netlink.Handle) error {
		l := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: req.Interface, Flags: net.FlagUp}}
		errs := []error{n.LinkAdd(l)}
		for _, text := range res.Endpoint.Ips {
			ip, mask := net.ParseIP(text), net.CIDRMask(64, 128)
			if ip.To4() != nil {
				mask = net.CIDRMask(24, 32)
			}
			errs = append(errs, n.AddrAdd(l, &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: mask}}))
		}
		return errors.Join(append(errs, n.RouteAdd(&netlink.Route{LinkIndex: l.Index, Gw: net.IPv4(10, 42, 0, 1), Priority: l.Index}))...)
	})
}

func (h *host) ListEndpoints(ctx context.Context, req *overlaydv1.ListEndpointsRequest) (*overlaydv1.ListEndpointsResponse, error) {
	if req.Node == api.ThisNode {
		req.Node = "h1"
	}
	return h.Cluster.ListEndpoints(ctx, req)
}

func inNamespace(path string, f func(*netlink.Handle) error) error {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	n, err := netlink.NewHandleAt(ns)
	if err != nil {
		return err
	}
	defer n.Close()
	return f(n)
}

// wantEndpoints compares the endpoints of the cluster with the containers that they are named after.
func (h *host) wantEndpoints(when string, want ...string) {
	h.t.Helper()
	var got []string
	h.Change(func(c *apitest.ClusterContent) {
		for _, e := range c.Endpoints {
			got = append(got, nameEnd.ReplaceAllString(e.Name, ""))
		}
	})
	if !slices.Equal(got, want) {
		h.t.Errorf("%s: endpoints %q, want %q", when, got, want)
	}
}

// outcome is what one run of the plugin has printed.
type outcome struct {
	t              *testing.T
	exit           int
	stdout, stderr string
}

// run runs the plugin.
func run(t *testing.T, stdin string, env []string, args ...string) outcome {
	t.Helper()
	self, err := os.Executable()
	linktest.Must(t, err)
	var stdout, stderr bytes.Buffer
	c := exec.CommandContext(t.Context(), self, args...)
	c.Env, c.Stdin, c.Stdout, c.Stderr = append(env, asPlugin+"=1"), strings.NewReader(stdin), &stdout, &stderr
	if err := c.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return outcome{t, c.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// succeeds compares the output with the JSON want, where "" means no output.
func (o outcome) succeeds(what, want string, args ...any) {
	o.t.Helper()
	canonical := func(text string) string {
		var value any
		if json.Unmarshal([]byte(text), &value) != nil {
			return text
		}
		b, _ := json.Marshal(value)
		return string(b)
	}
	if got, want := canonical(o.stdout), canonical(fmt.Sprintf(want, args...)); o.exit != 0 || got != want {
		o.t.Errorf("%s: exit code %d, %s\n%s\nwant\n%s", what, o.exit, o.stderr, got, want)
	}
}

// works ignores the output.
func (o outcome) works(what string) outcome {
	o.t.Helper()
	if o.exit != 0 {
		o.t.Fatalf("%s: exit code %d: %s%s", what, o.exit, o.stdout, o.stderr)
	}
	return o
}

// fails expects an error with a code of CNI, or with code 0 one of netavark.
func (o outcome) fails(what string, code uint, text string) {
	o.t.Helper()
	var e struct {
		Code                uint
		Msg, Details, Error string
	}
	if err := json.Unmarshal([]byte(o.stdout), &e); err != nil || o.exit != 1 || e.Code != code || !strings.Contains(e.Msg+": "+e.Details+e.Error, text) {
		o.t.Errorf("%s: exit code %d, %s%s\nwant code %d and %q", what, o.exit, o.stdout, o.stderr, code, text)
	}
}

// container is an attachment as a runtime names it.
type container struct{ id, netns string }

func newContainer(t *testing.T, id string) container {
	return container{id, "/run/netns/" + linktest.Named(t, id)}
}

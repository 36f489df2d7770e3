//go:build e2e

package kubernetes

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link"
)

// The workload, and what it declares.
const workload, workloadService, workloadPort, workloadReplicas = "testdata/workload.yaml", "10.96.0.88", "8088", 2

// agree waits until overlayd lists the same nodes as Kubernetes, and until the workload runs. From then on, every request to its
// Service must reach a pod that Kubernetes wants running.
func (c *cluster) agree(t *testing.T) *overlaydv1.ClusterStatus {
	t.Helper()
	await(t, "the same list of nodes", func() error { return c.sameNodes(t) })
	var wanted map[string]*pod
	await(t, "the workload", func() (err error) {
		if wanted, err = c.wantedPods(); err != nil {
			return err
		}
		return cmp.Or(reachEachOther(wanted), c.proxiesHave(wanted))
	})
	for _, from := range wanted {
		for range 20 {
			if name, err := from.askName(workloadService); err != nil || wanted[name] == nil {
				t.Fatalf("a request of %s has reached %q (%v), and not one of %v", from.name, name, err, slices.Collect(maps.Keys(wanted)))
			}
		}
	}
	return c.settled(t)
}

// sameNodes compares the name, ID, address and podCIDRs of each Node with what every daemon lists.
func (c *cluster) sameNodes(t *testing.T) error {
	want := sh(t, `kubectl get nodes -o jsonpath='{range .items[*]}{.metadata.name} {.metadata.annotations.overlayd/member} {.status.addresses[0].address} {.spec.podCIDRs[*]}{"\n"}{end}'`)
	for _, n := range c.nodes {
		daemon := n.daemon(t)
		defer daemon.Close()
		res, err := daemon.ListNodes(t.Context(), &overlaydv1.ListNodesRequest{})
		if err != nil {
			return fmt.Errorf("%s: %w", n.name, err)
		}
		blocks := map[string][]string{}
		for e, err := range daemon.Endpoints(t.Context(), "pods", "") {
			if err != nil {
				return fmt.Errorf("%s: %w", n.name, err)
			}
			blocks[e.NodeId] = append(blocks[e.NodeId], e.AllowAddresses...)
		}
		var lines []string
		for _, x := range res.Nodes {
			lines = append(lines, strings.Join(slices.Concat([]string{x.Name, x.Id}, x.Addresses, blocks[x.Id]), " "))
		}
		if slices.Sort(lines); strings.Join(lines, "\n") != want {
			return fmt.Errorf("the API has\n%s\nand %s has\n%s", want, n.name, strings.Join(lines, "\n"))
		}
	}
	return nil
}

// wantedPods returns the pods of the workload by name, once all of them run in the podCIDRs of their nodes.
func (c *cluster) wantedPods() (map[string]*pod, error) {
	out, err := try(`kubectl get pods -l app=named -o jsonpath='{range .items[*]}{.metadata.name} {.spec.nodeName} {.status.podIPs[*].ip}{"\n"}{end}'`)
	if err != nil {
		return nil, err
	}
	all := map[string]*pod{}
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) != 4 || !strings.HasPrefix(f[2], fmt.Sprintf("10.244.%d.", cmp.Or(c.named(f[1]), &node{block: -1}).block)) {
			return nil, fmt.Errorf("a pod has no address in the podCIDR of a node: %s", line)
		}
		p := &pod{name: f[0], ips: addresses(f[2] + " " + f[3])}
		if p.pid, err = processOf(p.name); err != nil {
			return nil, err
		}
		all[p.name] = p
	}
	if len(all) != len(c.nodes)+workloadReplicas {
		return nil, fmt.Errorf("the pods are\n%s", out)
	}
	return all, nil
}

func (c *cluster) named(name string) *node {
	for _, n := range c.nodes {
		if n.name == name {
			return n
		}
	}
	return nil
}

func reachEachOther(all map[string]*pod) error {
	for _, from := range all {
		for _, to := range all {
			for _, ip := range to.ips {
				if name, err := from.askName(ip.String()); name != to.name {
					return fmt.Errorf("%s asks %s at %v, and gets %q (%v)", from.name, to.name, ip, name, err)
				}
			}
		}
	}
	return nil
}

// backendRule matches the jumps to backends, in both modes. Their chains may stay for longer.
var backendRule = regexp.MustCompile(`(10\.244\.\d+\.\d+)[:/]` + workloadPort)

// proxiesHave fails until kube-proxy has these backends on all nodes.
func (c *cluster) proxiesHave(all map[string]*pod) error {
	want := map[netip.Addr]bool{}
	for _, p := range all {
		want[p.ips[0]] = true
	}
	for _, n := range c.nodes {
		rules, err := try("nft list table ip kube-proxy | grep 'goto endpoint' || iptables -t nat -S | grep KUBE-SVC", strings.Fields(n.Prefix())...)
		have := map[netip.Addr]bool{}
		for _, match := range backendRule.FindAllStringSubmatch(rules, -1) {
			have[netip.MustParseAddr(match[1])] = true
		}
		if !maps.Equal(have, want) {
			return fmt.Errorf("kube-proxy on %s has %v, not %v (%v)", n.name, have, want, err)
		}
	}
	return nil
}

// askName returns the name of the pod that answers at an address.
func (p *pod) askName(address string) (name string, err error) {
	const timeout = 5 * time.Second
	ns, err := link.OpenNamespace(fmt.Sprintf("/proc/%d/ns/net", p.pid))
	if err != nil {
		return "", err
	}
	defer ns.Close()
	err = ns.Do(func() error {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(address, workloadPort), timeout)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = io.WriteString(conn, "GET /hostname HTTP/1.0\r\n\r\n")
		if err = cmp.Or(err, conn.SetDeadline(time.Now().Add(timeout))); err != nil {
			return err
		}
		answer, err := io.ReadAll(conn)
		_, name, _ = strings.Cut(strings.TrimSpace(string(answer)), "\r\n\r\n")
		return err
	})
	return name, err
}

// awaitRole waits until a node is a manager, or a worker.
func (n *node) awaitRole(t *testing.T, role string) {
	t.Helper()
	daemon := n.daemon(t)
	await(t, n.name+" as a "+role, func() error {
		res, err := daemon.GetNode(t.Context(), &overlaydv1.GetNodeRequest{Node: n.name})
		return cmp.Or(err, has(res.GetNode().GetRole(), role))
	})
}

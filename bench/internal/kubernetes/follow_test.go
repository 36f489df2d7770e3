//go:build soak

package kubernetes

import (
	"fmt"
	"testing"

	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A cluster with an operator's network is never rebuilt, so its managers have to find each other.
func TestKubernetesNewAddresses(t *testing.T) {
	c := installed(t)
	c.step("reboot", func(t *testing.T) {
		sh(t, "%s network create blue", c.nodes[1].ctl())
		c.reboot(t, c.sorted(), []int{11, 12, 13})
		c.agree(t)
		sh(t, "%s network inspect blue", c.nodes[1].ctl())
	})
}

func TestKubernetesNewPodCIDRs(t *testing.T) {
	c := installed(t)
	c.step("after a reboot", func(t *testing.T) {
		remove(t, c.nodes[3])
		c.boot(t, 3, 7)
		c.agree(t)
	})
	a, b := c.nodes[2], c.nodes[3]
	swap := func(t *testing.T) {
		a.block, b.block = b.block, a.block
		for _, n := range []*node{a, b} { // the annotations stay, as when a Node is restored from a file
			sh(t, `kubectl get node %s -o yaml | sed -E 's|10.244.[0-9]+.0/|10.244.%d.0/|; s|244:0:[0-9]+::/|244:0:%[2]d::/|' | kubectl replace --force -f -`, n.name, n.block)
		}
	}
	c.step("swapped under running pods", func(t *testing.T) {
		swap(t)
		c.agree(t)
	})
	c.step("swapped with a node that is down", func(t *testing.T) {
		b.kill()
		swap(t)
		awaitOutput(t, a.Prefix()+"grep -r gateway /etc/cni/net.d", fmt.Sprintf(`"10.244.%d.1"`, a.block))
		c.boot(t, b.number, b.block)
		c.agree(t)
	})
}

func TestKubernetesManifestAppliedAgain(t *testing.T) {
	c := installed(t)
	encrypted := func(t *testing.T, want bool) error {
		for _, n := range c.nodes {
			if res, err := n.daemon(t).GetNetwork(t.Context(), &overlaydv1.GetNetworkRequest{Network: "pods"}); err != nil || res.Network.Encrypted != want {
				return fmt.Errorf("%s has %v (%v)", n.name, res, err)
			}
		}
		return nil
	}
	set := func(t *testing.T, value bool) {
		sh(t, "kubectl -n overlayd set env daemonset/overlayd -c agent OVERLAYD_ENCRYPT=%v; %s", value, rolledOut)
		await(t, "the setting", func() error { return encrypted(t, value) })
		c.agree(t)
	}
	without := func(t *testing.T, meanwhile func()) {
		sh(t, "kubectl delete -f %s", manifest)
		meanwhile()
		sh(t, "kubectl apply -f %s; %s", manifest, rolledOut)
		c.agree(t)
	}
	c.step("a Node is deleted meanwhile", func(t *testing.T) {
		without(t, func() { remove(t, c.nodes[3]) })
	})
	c.step("encryption stays", func(t *testing.T) {
		set(t, true)
		without(t, func() {})
		linktest.Must(t, encrypted(t, true))
	})
	c.step("a new node creates the cluster", func(t *testing.T) {
		old := c.sorted()
		sh(t, "kubectl delete -f %s", manifest)
		for _, n := range old {
			n.kill()
		}
		fresh := c.boot(t, 4, 4)
		sh(t, "kubectl apply -f %s", manifest)
		awaitOutput(t, fresh.ctl()+"version", "overlayd ")
		await(t, "an encrypted network", func() error { return encrypted(t, true) })
		remove(t, old...)
	})
	c.step("false turns it off", func(t *testing.T) { set(t, false) })
}

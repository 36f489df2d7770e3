package state

import (
	"bytes"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// copies returns the state as each other node may have got it.
func (w *world) copies(t *testing.T) map[string]*Tables {
	t.Helper()
	follower, loaded, restored := NewReplica(), NewReplica(), NewStore()
	for _, b := range w.batches {
		if _, err := follower.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := loaded.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
		t.Fatal(err)
	}
	if err := restored.Restore(bytes.NewReader(snapshotOf(t, w.Snapshot()))); err != nil {
		t.Fatal(err)
	}
	return map[string]*Tables{"the store": &w.Tables, "batches": &follower.Tables, "a snapshot": &loaded.Tables, "a backup": &restored.Tables}
}

func TestEncryptNetworks(t *testing.T) {
	w := newWorld(t)
	w.network("before")
	set := func(on bool) {
		t.Helper()
		if res := w.doBy(RulesVersion, &statev1.UpdateSettings{EncryptNetworks: &on}); res.Error != nil {
			t.Fatal(res.Error)
		}
		_, want := w.Position()
		for name, c := range w.copies(t) {
			if _, sum := c.Position(); c.Settings().EncryptNetworks != on || sum != want {
				t.Errorf("%s: the settings are %v with the sum %x, want %v and %x", name, c.Settings(), sum, on, want)
			}
		}
	}
	if got := Needs(withKind(&statev1.UpdateSettings{})); got != 8 {
		t.Errorf("the setting needs version %d", got)
	}
	w.raise()
	_, before := w.Position()
	set(true)
	if _, sum := w.Position(); sum == before {
		t.Error("replicas with different settings look alike")
	}
	// The proposer may know nothing of the setting.
	w.doBy(1, &statev1.CreateNetwork{Name: "plain"})
	w.doBy(4, &statev1.CreateNetwork{Name: "ingress", Subnets: []string{"10.254.240.0/20"}, WayOut: true, Ingress: true})
	w.doBy(4, &statev1.CreateNetwork{
		Name: "shop", Subnets: []string{"10.9.0.0/24"}, ServiceAddresses: true, Docker: &statev1.DockerNetwork{Id: "a", Name: "shop"},
	})
	set(false)
	w.network("after")
	for name, want := range map[string]bool{"before": false, "plain": true, "ingress": true, "shop": true, "after": false} {
		if n := w.NetworkByName(name); n == nil || n.Encrypted != want {
			t.Errorf("network %s is %v, want encrypted = %v", name, n, want)
		}
	}
}

func TestBootstrapWithSettingsAndName(t *testing.T) {
	w := &world{t: t, Store: NewStore()}
	first := testNode(1, statev1.Role_ROLE_MANAGER)
	first.DnsName = "home.example.com"
	w.doBy(8, &statev1.Bootstrap{ClusterId: cluster, Node: first, Secrets: testSecrets(), Settings: &statev1.Settings{EncryptNetworks: true}})
	for name, c := range w.copies(t) {
		if !c.Settings().EncryptNetworks || c.Node(first.Id).GetDnsName() != first.DnsName {
			t.Errorf("%s: the settings are %v, and the node is %v", name, c.Settings(), c.Node(first.Id))
		}
	}
	for _, name := range []string{"a b", "a:7789", "a/b", "Home", strings.Repeat("a", 255)} {
		if res := w.doBy(8, &statev1.UpdateNode{Id: first.Id, DnsName: &name}); res.GetError().GetKind() != statev1.Error_KIND_INVALID {
			t.Errorf("the name %q: %v", name, res)
		}
	}
	if res := w.doBy(8, &statev1.UpdateNode{Id: first.Id, Addresses: []string{"192.0.2.99"}}); res.Node.GetDnsName() != first.DnsName {
		t.Errorf("a new address has changed the name: %v", res)
	}
	if res := w.doBy(8, &statev1.UpdateNode{Id: first.Id, DnsName: new("")}); res.Error != nil || res.Node.DnsName != "" {
		t.Errorf("the name stays: %v", res)
	}
}

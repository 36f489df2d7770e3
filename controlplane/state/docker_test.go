package state

import (
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func TestBridgeMode(t *testing.T) {
	create := func(name, swarm string, bridgeMode, services bool) *statev1.CreateNetwork {
		origin := &statev1.DockerNetwork{Id: name, Name: name, Swarm: swarm, BridgeMode: bridgeMode}
		return &statev1.CreateNetwork{Name: name, ServiceAddresses: services, Docker: origin}
	}
	if got := Needs(withKind(create("shop", "", true, false))); got != 8 {
		t.Errorf("it needs version %d", got)
	}
	w := newWorld(t)
	w.raise()
	shop := w.doBy(RulesVersion, create("shop", "", true, false)).Network // both are internal
	blog := w.doBy(RulesVersion, create("blog", "", false, true)).Network
	for name, c := range map[string]struct {
		result  *statev1.Result
		refused bool
	}{
		"in a Swarm":                 {w.doBy(RulesVersion, create("a", "swarm", true, false)), true},
		"with service addresses":     {w.doBy(RulesVersion, create("b", "", true, true)), true},
		"service addresses later":    {w.doBy(RulesVersion, &statev1.UpdateNetwork{Id: shop.Id, ServiceAddresses: new(true)}), true},
		"egress later":               {w.doBy(RulesVersion, &statev1.UpdateNetwork{Id: shop.Id, WayOut: new(true)}), true},
		"a flood rate":               {w.doBy(RulesVersion, &statev1.UpdateNetwork{Id: shop.Id, FloodRate: new(uint32(10))}), false},
		"a gateway interface":        {w.doBy(RulesVersion, &statev1.AddEndpoint{Network: shop.Id, Node: id(1), Host: true}), false},
		"one without the mode":       {w.doBy(RulesVersion, &statev1.AddEndpoint{Network: blog.Id, Node: id(1), Host: true}), true},
		"the mode by another switch": {w.doBy(RulesVersion, &statev1.UpdateNetwork{Id: blog.Id, ServiceAddresses: new(false)}), true},
	} {
		if (c.result.Error != nil) != c.refused {
			t.Errorf("%s: %v", name, c.result)
		}
	}
	if !w.Network(shop.Id).Docker.BridgeMode {
		t.Error("an update has ended the mode")
	}
}

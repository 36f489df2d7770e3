package ruleset

import (
	"slices"
	"testing"
)

func TestInheritance(t *testing.T) {
	var kernel routing
	kernel.closeEncrypted(&Cluster{Encrypted: nets("10.45.0.0/24", "10.46.0.0/24")})
	c, i := Cluster{Encrypted: nets("10.45.0.0/24"), Inherit: true}, inheritance{}
	if !i.applies(&c) {
		t.Error("routes that were never read count as none")
	}
	i.extend(&c, &kernel)

	// The recorded subnet ends by a command, and another program deletes all routes.
	c.Encrypted = nil
	if got := i.extend(&c, new(routing)); !slices.Equal(got, nets("10.46.0.0/24")) {
		t.Errorf("the closed subnets are %v", got)
	}
	c.Inherit = false
	if got := i.extend(&c, &kernel); len(got) > 0 || i.applies(&c) {
		t.Errorf("without Inherit, the closed subnets are %v", got)
	}
}

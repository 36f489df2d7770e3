package migrate

import (
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The cluster's setting encrypts a network whose options do not say so, and Docker's overlay goes only by the options.
func TestRollbackEndsTheClustersEncryption(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		shop := dockerapi.Network{Name: "shop"}
		p := &Planner{Snapshot: new(Snapshot), Moves: []Move{{From: shop, To: shop}}}
		p.Rollback, p.Overlayd.Networks = true, []*overlaydv1.ClusterNetwork{{DockerName: shop.Name, Encrypted: encrypted}}
		p.compareEncryption()
		if refused := len(p.Plan.Refusals) > 0; refused != encrypted {
			t.Errorf("encrypted = %v: the refusals are %q", encrypted, p.Plan.Refusals)
		}
	}
}

package confirm

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// node is a Cluster and a Host for Check.
type node struct {
	Cluster
	Host
	replica, kernel error
	failing         string // a check
}

func (n node) Await(context.Context, *peerv1.Checkpoint) error { return n.replica }

func (node) Allowance() time.Duration { return 0 }

func (n node) Apply(context.Context) ([]*overlaydv1.Finding, error) {
	return []*overlaydv1.Finding{{Check: "disk", Problem: "full"}, {Check: n.failing, Problem: "no nftables"}}, n.kernel
}

func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		node node
		want string
	}{
		"an unrelated problem": {node{}, ""},
		"an old replica":       {node{replica: errors.New("behind")}, "behind"},
		"a slow kernel":        {node{kernel: context.DeadlineExceeded}, "still writing"},
		"a hold":               {node{failing: "protection_held"}, "keeps an earlier protection"},
		"a failure":            {node{failing: "policy_kernel"}, "no nftables"},
	} {
		got := (&Service{Cluster: c.node, Host: c.node}).Check(t.Context(), nil).Problem
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestUnconfirmed(t *testing.T) {
	from := func(name string, answer *peerv1.GetFiguresResponse) controlplane.Listing {
		return controlplane.Listing{Node: &statev1.Node{Name: name}, Answer: answer}
	}
	got := unconfirmed([]controlplane.Listing{
		from("silent", nil),
		from("old", new(peerv1.GetFiguresResponse)),
		from("good", &peerv1.GetFiguresResponse{Confirmation: new(peerv1.Confirmation)}),
		from("failing", &peerv1.GetFiguresResponse{Confirmation: &peerv1.Confirmation{Problem: "no nftables"}}),
	})
	want := [][2]string{{"failing", "no nftables"}, {"old", "before 0.6.0"}, {"silent", "does not answer"}}
	if len(got) != len(want) {
		t.Fatalf("%v, want %v", got, want)
	}
	for i, n := range got {
		if n.Node != want[i][0] || !strings.Contains(n.Reason, want[i][1]) {
			t.Errorf("%v, want %v", n, want[i])
		}
	}
}

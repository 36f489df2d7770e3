package explain

import (
	"context"
	"fmt"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// confirmTime is how long a manager has to confirm this node's replica.
const confirmTime = 2 * time.Second

// confirm fails if this node's replica may lack endpoints.
func (x *Explainer) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTime)
	defer cancel()
	err := x.Cluster.Fresh(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("no answer came within %v", confirmTime)
	}
	return err
}

// doubtAbsence makes the last step unknown if it says that no endpoint has an address, and node cannot confirm its replica.
func doubtAbsence(out *overlaydv1.ExplainResponse, node string, confirm func() error) {
	end := verdict.Last(out.Steps)
	if !verdict.Is(end, cause.StepHidden, cause.StepNoSuchGateway) || end.Node != node {
		return
	}
	err := confirm()
	if err == nil {
		return
	}
	address := cause.Of(end).NextHop()
	end = verdict.Amend(end, cause.StepUnconfirmed, cause.Args{"address": address, "error": err})
	end.Outcome = api.OutcomeUnknown
	out.Steps[len(out.Steps)-1] = end
	if !out.Sent { // otherwise the connection was seen to fail
		out.Outcome = api.OutcomeUnknown
	}
}

// doubtName returns err, or a more careful error if err says that an end does not exist and the replica may be stale.
func (x *Explainer) doubtName(ctx context.Context, req *overlaydv1.ExplainRequest, err error) error {
	kind, field := api.Info(err)
	if kind != api.NotFound || x.confirm(ctx) == nil {
		return err
	}
	name := req.To
	if field == "from" {
		name = req.From
	}
	return api.Errorf(api.NotFound, field, "this node knows no endpoint with the name or address %q, "+
		"but no manager confirms that its replica is up to date: run `overlayctl doctor`", name)
}

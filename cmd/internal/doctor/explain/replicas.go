package explain

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// maxPairs is how many pairs of replicas one request follows.
const maxPairs = 8

// replicaPairs returns pairs in which each replica of either end occurs. There are none if a name means unrelated endpoints.
func replicaPairs(from, to []*statev1.Endpoint) (pairs []pair) {
	shared := slices.DeleteFunc(slices.Clone(from), func(e *statev1.Endpoint) bool { return len(onNetwork(to, e.Network)) == 0 })
	if catalog.Related(shared) {
		from, to = onNetwork(from, shared[0].Network), onNetwork(to, shared[0].Network)
	}
	if !catalog.Related(from) || !catalog.Related(to) {
		return nil
	}
	if len(from) == 1 && len(to) > 1 {
		to = slices.DeleteFunc(slices.Clone(to), func(e *statev1.Endpoint) bool { return e.Id == from[0].Id })
	}
	for i := range max(len(from), len(to)) {
		pairs = append(pairs, pair{from: from[i%len(from)], to: to[(i+1)%len(to)]}) // within one service, not to itself
	}
	return pairs
}

// betweenReplicas follows a packet for each pair, and shows the first that does not arrive.
func (x *Explainer) betweenReplicas(
	ctx context.Context,
	req *overlaydv1.ExplainRequest,
	pairs []pair,
	service string,
) (*overlaydv1.ExplainResponse, error) {
	all := make([]*overlaydv1.ExplainResponse, min(len(pairs), maxPairs))
	var asking errgroup.Group
	for i, p := range pairs[:len(all)] {
		asking.Go(func() (err error) { all[i], err = x.between(ctx, req, p, service); return err })
	}
	if err := asking.Wait(); err != nil {
		return nil, err
	}
	failed := slices.DeleteFunc(slices.Clone(all), func(r *overlaydv1.ExplainResponse) bool { return r.Outcome == api.OutcomePasses })
	res := append(failed, all...)[0]
	if len(all) > 1 {
		res.To += fmt.Sprintf("; it arrives for %d of %d pairs of replicas", len(all)-len(failed), len(all))
	}
	if len(all) < len(pairs) {
		res.To += fmt.Sprintf(", and %d more were not checked", len(pairs)-len(all))
		res.Unchecked = append(res.Unchecked, fmt.Sprintf("%d more pairs of replicas", len(pairs)-len(all)))
	}
	return res, nil
}

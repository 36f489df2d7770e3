package api

import (
	"context"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Values of Step.outcome and ExplainResponse.outcome.
const (
	OutcomePasses  = "passes"
	OutcomeWarns   = "warns" // this packet passes, but others of the same connection may not
	OutcomeDrops   = "drops"
	OutcomeUnknown = "unknown" // the outcome could not be determined
)

// Explainer is implemented by a Node that can trace a packet's path.
type Explainer interface {
	Explain(context.Context, *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error)
}

// explainService implements overlayd.v1.ExplainService.
type explainService struct{ explainer Explainer }

func (s explainService) Explain(ctx context.Context, req *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	if err := checkExplain(req); err != nil {
		return nil, err
	}
	return s.explainer.Explain(ctx, req)
}

func checkExplain(req *overlaydv1.ExplainRequest) error {
	for _, f := range []struct{ field, s string }{{"from", req.From}, {"to", req.To}} {
		const most = 255 // maximum length of a DNS name
		switch {
		case f.s == "":
			return invalid(f.field, "it is missing; give the name or the address of an endpoint")
		case len(f.s) > most || strings.ContainsFunc(f.s, func(r rune) bool { return r <= ' ' || r == 0x7f }):
			return invalid(f.field, "%s is neither a name nor an address", show(f.s))
		}
	}
	if err := checkWord("protocol", req.Protocol, "icmp", "tcp", "udp"); err != nil {
		return err
	}
	const highest = 65535
	ported := req.Protocol == "tcp" || req.Protocol == "udp"
	switch {
	case ported && (req.Port == 0 || req.Port > highest):
		return invalid("port", "%d is not a port; choose one from 1 to %d", req.Port, highest)
	case !ported && req.Port != 0:
		return invalid("port", "a ping has no port; leave it out, or choose tcp or udp")
	}
	return nil
}

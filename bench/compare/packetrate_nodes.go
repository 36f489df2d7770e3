package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// checkPacketRate leaves out the packet rate if the daemon of either node predates it. It finds that out by a trial of one datagram
// with a contender that works.
func (p *nodePair) checkPacketRate(ctx context.Context, r *report.Report, contender string) error {
	v := p.view
	if !slices.ContainsFunc(v.loads, loadSpec.isPacketRate) {
		return nil
	}
	l := &overlaydv1.BenchLoad{
		Kind: overlaydv1.BenchLoad_KIND_PACKET_RATE, Duration: durationpb.New(time.Millisecond), Flows: 1, Size: 64, Rate: leastBitRate,
	}
	res, err := p.client.Measure(ctx, &overlaydv1.MeasureRequest{Session: p.session.Session, Contender: contender, Load: l})
	var old string
	switch {
	case connect.CodeOf(err) == connect.CodeInvalidArgument:
		old = p.session.Sender.Node
	case err == nil && res.Trial == nil:
		old = p.session.Receiver.Node
	default:
		return nil // the rounds report any other failure
	}
	tooOld := fmt.Sprintf("the packet rate was not measured: the overlayd of %s is too old for it. "+
		"Upgrade it to 0.6.0 or later and restart it", old)
	v.loads = slices.DeleteFunc(v.loads, loadSpec.isPacketRate)
	if len(v.loads) == 0 {
		return errors.New(tooOld)
	}
	r.Warnings = append(r.Warnings, tooOld+".")
	return nil
}

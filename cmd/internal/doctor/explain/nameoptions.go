package explain

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/discovery/names"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// nameOptions is a Directory that knows the names which the options of services create.
type nameOptions interface {
	// FindSRV returns the targets of an SRV name on a network. ok is false if no service has such a port.
	FindSRV(network, name string) (targets []names.Target, ok bool)
	// OptionBehind says which option makes a name resolve to an address on a network, or returns "".
	OptionBehind(network, name, address string) string
}

// clientNetworks returns the IDs of the networks of the container that the request comes from.
func (w *walk) clientNetworks() []string {
	networks := []string{w.from.Network}
	for _, e := range w.Directory.Find(w.req.From) {
		if !slices.Contains(networks, e.Network) {
			networks = append(networks, e.Network)
		}
	}
	return networks
}

// bySRV explains a connection to the first target of an SRV name. It returns nil if TO is no such name.
func (w *walk) bySRV(ctx context.Context) (*overlaydv1.ExplainResponse, error) {
	directory, ok := w.Directory.(nameOptions)
	if !ok {
		return nil, nil
	}
	name := strings.TrimSuffix(strings.ToLower(w.req.To), ".")
	for _, network := range w.clientNetworks() {
		if targets, found := directory.FindSRV(network, name); found {
			return w.toTarget(ctx, name, targets)
		}
	}
	return nil, nil
}

// toTarget follows the packet of the request, whose port may differ from that of the record.
func (w *walk) toTarget(ctx context.Context, name string, targets []names.Target) (*overlaydv1.ExplainResponse, error) {
	labels := strings.SplitN(name, ".", 3) // _PORT._PROTOCOL.SERVICE
	if len(targets) == 0 {
		w.steps = w.inClient(verdict.Drops(cause.StepNoReplica, cause.Args{"service": labels[2], "replicas": ""}))
		return w.response(), nil
	}
	first, next := targets[0], proto.CloneOf(w.req)
	next.To = first.Name
	out, err := w.towards(next, w.from, next.To).byName(ctx)
	if err != nil {
		return nil, err
	}
	step := verdict.Passes("resolve", fmt.Sprintf("finds port %d of %s in the SRV records of %s", first.Port, first.Name, name),
		fmt.Sprintf("that is 1 of %d (overlayd.service.srv)", len(targets)))
	out.Steps = append(w.inClient(step), out.Steps...)
	if w.req.Port != uint32(first.Port) {
		out.Unchecked = append(out.Unchecked, fmt.Sprintf("the port of the record (add %s/%d)", labels[1][1:], first.Port))
	}
	if len(targets) > 1 {
		out.Unchecked = append(out.Unchecked, "the other targets of the SRV records")
	}
	return out, nil
}

// optionStep says that only an option lets the client resolve TO to an address. It returns nil for any other name.
func (w *walk) optionStep(address string) *overlaydv1.Step {
	directory, ok := w.Directory.(nameOptions)
	if !ok {
		return nil
	}
	name := strings.TrimSuffix(strings.ToLower(w.req.To), ".")
	for _, network := range w.clientNetworks() {
		if why := directory.OptionBehind(network, name, address); why != "" {
			return verdict.Passes("resolve", fmt.Sprintf("resolves %s to %s", name, address), why)
		}
	}
	return nil
}

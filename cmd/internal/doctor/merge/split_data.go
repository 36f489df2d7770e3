package merge

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// oncePerName keeps one finding for each name that leads to separate data. Each node with such a container reports the name, and their
// words differ if one could not read what another could.
func oncePerName(all []*overlaydv1.Finding) []*overlaydv1.Finding {
	type name struct{ network, name string }
	var out []*overlaydv1.Finding
	position := map[name]int{}
	for _, f := range all {
		if !cause.Of(f).ID.Is(cause.SplitData) {
			out = append(out, f)
			continue
		}
		key := name{f.Network, cause.Of(f).Name()}
		i, repeated := position[key]
		if !repeated {
			position[key], out = len(out), append(out, f)
			continue
		}
		kept, dropped := out[i], f
		if knowsMore(f, kept) {
			kept, dropped = f, kept
		}
		nodes := sorted(slices.Concat(kept.OtherNodes, Nodes(dropped)))
		kept.OtherNodes = slices.DeleteFunc(nodes, func(n string) bool { return n == kept.Node })
		kept.Subjects = sorted(slices.Concat(kept.Subjects, dropped.Subjects))
		out[i] = kept
	}
	return out
}

func knowsMore(f, other *overlaydv1.Finding) bool {
	if f.Cause != other.Cause {
		return cause.Of(f).ID == cause.SplitData
	}
	return !cause.Of(f).Unread() && cause.Of(other).Unread()
}

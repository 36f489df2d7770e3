package rules

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// tunnel is another program's VXLAN device.
type tunnel struct {
	*facts.Link
	in *facts.Namespace
}

func allTunnels(s *facts.Snapshot) (out []tunnel) {
	for _, n := range s.Namespaces() {
		for _, l := range n.Tunnels() {
			if n.Role == facts.Host || n.Role == facts.Overlay { // the socket of a container's own device is not the host's
				out = append(out, tunnel{l, n})
			}
		}
	}
	return out
}

func (t tunnel) String() string {
	if t.in.Role == facts.Host {
		return t.Name
	}
	return t.in.Title()
}

// owner returns the argument that selects the fix for the program that owns the device.
func (t tunnel) owner() args {
	switch {
	case t.VXLAN.Swarm:
		return args{"swarm": true}
	case strings.HasPrefix(t.Name, "flannel"):
		return args{"flannel": true}
	case strings.HasSuffix(t.Name, ".calico"):
		return args{"calico": true}
	}
	return args{"other": true}
}

// fault returns a cause that concerns the device.
func (t tunnel) fault(id cause.ID, more args) cause.Cause {
	return id.With(t.owner()).With(args{"tunnel": t, "device": t.Name, "enter": inside(t.in)}).With(more)
}

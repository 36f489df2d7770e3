package hostnet

import (
	"slices"

	"github.com/overlayd/overlayd/vtep/hostrules"
	"github.com/overlayd/overlayd/vtep/link"
)

// Bridge is a bridge of this host on which another program connects containers.
type Bridge struct {
	Device    string
	MTU       int
	Uplink    string // device of the default route; "" if there is none
	UplinkMTU int    // of that route
	Clamped   bool   // its connections' MSS is clamped to the route MTU
	Count     uint64 // SYNs that have passed the clamp
}

func bridges(clamped []string, counts map[string]hostrules.Count) []Bridge {
	uplink, size := link.Uplink()
	all, err := link.RoutedBridges()
	if err != nil {
		return nil
	}
	var out []Bridge
	for _, l := range all {
		if l.Name == uplink {
			continue
		}
		b := Bridge{Device: l.Name, MTU: l.MTU, Uplink: uplink, UplinkMTU: size}
		if i := slices.IndexFunc(clamped, func(pattern string) bool { return matches(pattern, l.Name) }); i >= 0 {
			b.Clamped, b.Count = true, counts[counter(clamped[i])].Packets
		}
		out = append(out, b)
	}
	return out
}

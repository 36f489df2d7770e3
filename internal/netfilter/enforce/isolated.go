package enforce

import (
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
)

func isolatedMap(d policy.Direction) string { return "isolated_" + d.String() }

// Isolated returns the directions in which a table of Bridged filters each port, by its name. A missing table filters none.
func Isolated(t *nft.Table) (map[string][2]bool, error) {
	ports := map[string][2]bool{}
	for _, d := range policy.Directions() {
		elements, err := t.ElementCounters(Prefix + isolatedMap(d))
		if err != nil {
			return nil, err
		}
		for key := range elements {
			name := strings.TrimRight(key, "\x00")
			directions := ports[name]
			directions[d] = true
			ports[name] = directions
		}
	}
	return ports, nil
}

package marks

import (
	"cmp"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

const (
	// TwinSuffix makes a twin sort after its original. Docker's DNS server tries a container's networks in the order of their names.
	// So a name keeps resolving on the original, which has all tasks, for as long as both sides are attached to it.
	TwinSuffix = "-overlayd"
	// TwinOf is the label of a twin that holds the name of its original.
	TwinOf = "overlayd.v1.twin-of"

	// Paused is the label of a node that was active before a migration paused it.
	Paused = "overlayd.v1.paused-by-migration"
	// Stopped is the label of a service that a move in place has stopped, and has not restored yet.
	Stopped = "overlayd.v1.stopped-by-migration"

	// Ledger is the config that records the moves in place. It uses its labels, because the data of a config cannot change.
	Ledger = "overlayd-in-place"
	// Moving is the label of Ledger that holds the unfinished group as JSON.
	Moving = "overlayd.v1.moving"
	// Moved begins a label of Ledger for each moved network, and its name follows. The value is a JSON object of the driver options
	// that only Docker's overlay knows.
	Moved = "overlayd.v1.moved."
)

// OriginalName returns "" unless n is a twin. One that a stack has created again lacks the label.
func OriginalName(n *dockerapi.Network) string {
	if name, ok := strings.CutSuffix(n.Name, TwinSuffix); ok && n.Driver == dockerapi.StackDriver {
		return cmp.Or(n.Labels[TwinOf], name)
	}
	return ""
}

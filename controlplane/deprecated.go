package controlplane

import (
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
)

type (
	// Refusal is why the managers refused a command. The state has not changed.
	Refusal = peer.Refusal
	// Update is a change of the public state. Its messages are shared and must not be modified.
	Update = replica.Update
	// Watcher follows the state. Use it from one goroutine.
	Watcher = replica.Watcher
)

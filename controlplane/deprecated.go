package controlplane

import (
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
)

type (
	// Refusal is the error for a command that the managers rejected. The state is unchanged.
	Refusal = peer.Refusal
	// Update is a change of the public state. Its messages are shared and must not be modified.
	Update = replica.Update
	// Watcher receives state changes. Use it from one goroutine.
	Watcher = replica.Watcher
)

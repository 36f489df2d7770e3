package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

var appliedCheck = &health.Check{
	Name:    "disk",
	Level:   slog.LevelWarn,
	Once:    true,
	Message: "cannot record in the runtime directory how new the kernel's rules are",
	Effect:  "after a restart, overlayd cannot tell whether its data directory is out of date",
	Remedy:  "make room in the directory of the API socket",
}

// Applied says how new the rules in the kernel are. Its file is in the runtime directory, which lasts as long as those rules and does not
// depend on the disk. A replica that is older must not replace them (ADR 0057). The JSON keys are a stored format.
type Applied struct {
	Node string `json:"node"` // ID
	Boot string `json:"boot"` // see endpoint.Host
	// Index is that of the last update which may have withdrawn a permission.
	Index uint64 `json:"index"`
	// RolledBack means that the managers went back to an older state, and that containers wait for the policies which they had.
	RolledBack bool `json:"rolled_back,omitempty"`
	// ExpectLabels is a second copy of the marker of Policies.
	ExpectLabels bool `json:"expect_labels,omitempty"`
}

// ReadApplied returns the zero value unless the file describes the running kernel. runtime is Config.Runtime.
func ReadApplied(runtime, boot string) Applied {
	if runtime == "" {
		return Applied{}
	}
	var a Applied
	b, err := os.ReadFile(appliedFile(runtime))
	if err != nil || json.Unmarshal(b, &a) != nil || a.Boot != boot {
		return Applied{}
	}
	return a
}

// MinIndex returns the index below which a node's replica is out of date.
func (a Applied) MinIndex(node string) uint64 {
	if a.Node != node {
		return 0
	}
	return a.Index
}

func appliedFile(runtime string) string { return runtime + "applied.json" }

// saveApplied writes a.applied, unless the file has it. Outside a cluster it removes the file. a.mu is held.
func (a *Agent) saveApplied() {
	if a.cfg.Runtime == "" || a.applied == a.appliedSaved {
		return
	}
	var err error
	if a.applied.Node == "" {
		err = os.Remove(appliedFile(a.cfg.Runtime))
	} else {
		b, _ := json.Marshal(a.applied) // all its types can be encoded
		err = durable.WriteSoon(appliedFile(a.cfg.Runtime), durable.Bytes(b))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.Health.Set(appliedCheck, "", fmt.Errorf("cannot record how new the kernel's rules are: %w", err))
		return
	}
	a.Health.Set(appliedCheck, "", nil)
	a.appliedSaved = a.applied
}

// noteUpdate records the last update of the view before the kernel gets it. a.mu is held.
func (a *Agent) noteUpdate() {
	v := &a.view
	if v.self == "" && a.vtep == nil { // it has not left a cluster just now, and a lost node.json may come back
		return
	}
	if a.applied.Node != v.self {
		a.applied = Applied{Node: v.self, Boot: a.Table.Host.Boot, ExpectLabels: a.Policies.expect}
	}
	if v.index == 0 {
		a.saveApplied()
		return
	}
	if v.forked {
		a.applied.RolledBack = true
		a.Policies.holdIsolated()
	}
	if v.forked || v.withdraws {
		a.applied.Index = v.index
	}
	a.saveApplied()
}

package state

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// RulesVersion is the newest version of the rules that this code knows. Tables.Rules returns the one that the cluster
// uses.
const RulesVersion = 4

// firstRules is the version of a new cluster, and of nodes that report none.
const firstRules = 1

// VersionError means that something was written by newer rules than this node knows.
type VersionError struct {
	What  string // "the command", "the snapshot"
	Needs uint32
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("%s needs version %d of the rules of the cluster's state, and this node knows version %d: upgrade overlayd on this node",
		e.What, e.Needs, RulesVersion)
}

// Rules returns the version of the rules that the cluster uses. All nodes knew it when it was raised. The state has
// nothing of later versions, and commands that need one are refused.
func (t *Tables) Rules() uint32 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.rules
}

// Needs returns the lowest version of the rules that a command needs, judging by its fields.
func Needs(cmd *statev1.Command) uint32 {
	return max(firstRules, cmd.GetVersion(), cmd.GetRaiseRules().GetVersion(), since(cmd.ProtoReflect()))
}

// since returns the newest version of the rules with which a field came that is set in a message.
func since(m protoreflect.Message) uint32 {
	newest := uint32(firstRules)
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if v, ok := proto.GetExtension(field.Options(), statev1.E_Since).(uint32); ok {
			newest = max(newest, v)
		}
		switch {
		case field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				newest = max(newest, since(value.List().Get(i).Message()))
			}
		default:
			newest = max(newest, since(value.Message()))
		}
		return true
	})
	return newest
}

// raiseRules makes the cluster use a later version.
func (c *command) raiseRules(k *statev1.RaiseRules) *refusal {
	if k.Version > c.version {
		return invalid("version", "%d is newer than the version %d of the command, and nodes that do not know it would go on by the old rules", k.Version, c.version)
	}
	if k.Version <= c.rules {
		return nil // somebody else did it
	}
	for n := range c.nodes.Ascend {
		if n.msg.Index > k.Nodes {
			return refuse(statev1.Error_KIND_CONFLICT, "nodes", "node %s joined or changed meanwhile: look again at what all nodes know", n.msg.Name)
		}
	}
	c.changeRules(k.Version)
	return nil
}

func (c *command) changeRules(version uint32) {
	c.setRules(version)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Rules: version})
}

// setRules sets the version of the rules. Existing records stay as they are: a version may forbid something only for
// later changes.
func (c *content) setRules(version uint32) {
	c.nodeSum -= digestOfRules(c.rules)
	c.rules = version
	c.nodeSum += digestOfRules(c.rules)
}

// applyRules has a copy follow to a later version.
func (c *content) applyRules(version uint32) (func(), error) {
	if version > RulesVersion {
		return nil, &VersionError{What: "what follows", Needs: version}
	}
	old := c.rules
	if version <= old {
		return nil, diverged(invalid("rules", "version %d does not follow version %d", version, old))
	}
	c.setRules(version)
	return func() { c.setRules(old) }, nil
}

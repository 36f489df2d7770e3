package state

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// RulesVersion is the highest cluster version that this code supports. Tables.Rules returns the active one.
const RulesVersion = 8

// firstVersion is the version of the first release, and of nodes that report none.
const firstVersion = 1

// VersionError means that data needs a higher cluster version than this node supports.
type VersionError struct {
	What  string // "the command", "the snapshot"
	Needs uint32
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("%s needs cluster version %d, and this node supports only version %d: upgrade overlayd on this node",
		e.What, e.Needs, RulesVersion)
}

// Rules returns the active cluster version. All nodes supported it when it was raised. The state has no data from later
// versions, and commands that need one are refused.
func (t *Tables) Rules() uint32 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.clusterVersion
}

// Needs returns the lowest cluster version that supports a command's fields.
func Needs(cmd *statev1.Command) uint32 {
	return max(firstVersion, cmd.GetVersion(), cmd.GetRaiseRules().GetVersion(), since(cmd.ProtoReflect()))
}

// since returns the highest (since) option among the fields that are set in m, recursively.
func since(m protoreflect.Message) uint32 {
	newest := uint32(firstVersion)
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

// raiseRules raises the cluster version.
func (c *command) raiseRules(k *statev1.RaiseRules) *refusal {
	if k.Version > c.version {
		return invalid("version",
			"%d is newer than the command's version %d, so nodes that do not support it would keep the old behaviour", k.Version, c.version)
	}
	if k.Version <= c.clusterVersion {
		return nil // already raised
	}
	for n := range c.nodes.Ascend {
		if n.msg.Index > k.Nodes {
			return refuse(statev1.Error_KIND_CONFLICT, "nodes",
				"node %s joined or changed meanwhile: check the versions of all nodes again", n.msg.Name)
		}
	}
	c.changeVersion(k.Version)
	return nil
}

func (c *command) changeVersion(version uint32) {
	c.setVersion(version)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Rules: version})
}

// setVersion sets the cluster version. Existing records are unchanged: a new restriction applies only to later changes.
func (c *content) setVersion(version uint32) {
	c.nodeSum -= digestOfVersion(c.clusterVersion)
	c.clusterVersion = version
	c.nodeSum += digestOfVersion(c.clusterVersion)
}

// applyVersion raises a replica's cluster version.
func (c *content) applyVersion(version uint32) (func(), error) {
	if version > RulesVersion {
		return nil, &VersionError{What: "what follows", Needs: version}
	}
	old := c.clusterVersion
	if version <= old {
		return nil, diverged(invalid("rules", "version %d does not follow version %d", version, old))
	}
	c.setVersion(version)
	return func() { c.setVersion(old) }, nil
}

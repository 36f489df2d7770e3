package state

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const seedLen = 16 // bytes

// Store is the full state that a manager builds from the Raft log. Create it with NewStore. It is safe for concurrent
// use, but Apply must be called in log order.
type Store struct {
	Tables
	applied  uint64           // index of the last entry that was applied
	secrets  *statev1.Secrets // immutable, replaced on change; nil before bootstrap
	requests *requests
	ring     ring
}

// NewStore returns an empty Store. Its first command must be Bootstrap.
func NewStore() *Store {
	return &Store{Tables: Tables{c: newContent(newAllocator())}, requests: newRequests()}
}

// Clear resets the Store to its state before bootstrap.
func (s *Store) Clear() {
	fresh := NewStore()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.c, s.applied, s.secrets, s.requests, s.ring = fresh.c, 0, nil, fresh.requests, ring{}
}

// command is the context for applying one command. Its methods validate first and never refuse after the first change.
type command struct {
	*content
	store   *Store
	index   uint64
	version uint32 // cluster version that the command declares
	time    *timestamppb.Timestamp
	seed    []byte
	result  *statev1.Result
	deltas  []*statev1.Delta
}

// Apply applies the Raft log entry at index, an encoded statev1.Command. The result reports whether and why the command
// was refused. The batch holds the public changes, or is nil. It is shared with Since and must not be modified.
//
// An error means that the entry needs a newer release (*VersionError), cannot be decoded, or is out of order. The state
// is unchanged. The node must stop applying entries and report the error.
func (s *Store) Apply(index uint64, entry []byte) (*statev1.Result, *statev1.Batch, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index <= s.applied {
		return nil, nil, fmt.Errorf("apply the command at index %d: the one at index %d was applied before it; "+
			"the Raft store and the state of this node do not belong together: "+
			"remove this node's data and join again",
			index, s.applied)
	}
	cmd := new(statev1.Command)
	if err := proto.Unmarshal(entry, cmd); err != nil {
		return nil, nil, fmt.Errorf("apply the command at index %d: it cannot be decoded: %w: "+
			"the Raft log of this node is damaged, or of a newer version: "+
			"upgrade overlayd, or remove this node's data and join again",
			index, err)
	}
	if err := Understood(cmd); err != nil {
		return nil, nil, fmt.Errorf("apply the command at index %d: %w", index, err)
	}
	apply := kindOf(cmd)
	if first := s.requests.byID[cmd.RequestId]; first != nil {
		s.applied = index
		return proto.CloneOf(first), nil, nil
	}

	c := &command{content: s.c, store: s, index: index, version: cmd.Version, seed: cmd.Seed, result: &statev1.Result{Index: index}}
	bad := c.begin(cmd)
	if bad == nil {
		bad = apply(c)
	}
	s.applied = index
	if bad != nil {
		c.result = &statev1.Result{Index: index, Error: bad.toWire()}
	}
	if cmd.RequestId != "" && len(cmd.RequestId) <= maxRequestID {
		s.requests.add(cmd.RequestId, proto.CloneOf(c.result))
	}
	if len(c.deltas) == 0 {
		return c.result, nil, nil
	}
	batch := &statev1.Batch{ClusterId: s.c.clusterID, Previous: s.c.index, Index: index, Deltas: c.deltas}
	s.c.index = index
	s.ring.add(batch, s.c.totalSum())
	return c.result, batch, nil
}

// Understood returns an error, such as a *VersionError, if Apply would fail on the command. The leader must call it
// before it appends another node's command to the log. An entry cannot be removed and would halt every manager with the
// same release.
func Understood(cmd *statev1.Command) error {
	if v := cmd.GetVersion(); v > RulesVersion {
		return &VersionError{What: "the command", Needs: v}
	}
	if kindOf(cmd) == nil {
		return errors.New("this node does not know this kind of command: upgrade overlayd on this node")
	}
	return nil
}

// begin validates the fields common to all commands.
func (c *command) begin(cmd *statev1.Command) (bad *refusal) {
	if cmd.Version == 0 {
		return invalid("version", "it is missing: give the cluster version that the command needs, at most %d", RulesVersion)
	}
	if len(cmd.RequestId) > maxRequestID {
		return invalid("request_id", "%d bytes are too many: give at most %d", len(cmd.RequestId), maxRequestID)
	}
	if len(cmd.Seed) != seedLen {
		return invalid("seed", "it has %d bytes: give %d random ones", len(cmd.Seed), seedLen)
	}
	c.time, bad = checkTime("time", cmd.Time)
	if bad != nil {
		return bad
	}
	switch cmd.Kind.(type) {
	case *statev1.Command_Bootstrap, *statev1.Command_RaiseRules: // these set the cluster version
	default:
		if cmd.Version > c.clusterVersion {
			return refuse(statev1.Error_KIND_REFUSED, "version",
				"the command needs cluster version %d, and the cluster is at version %d: upgrade all nodes first",
				cmd.Version, c.clusterVersion)
		}
	}
	if _, first := cmd.Kind.(*statev1.Command_Bootstrap); !first && c.clusterID == "" {
		return refuse(statev1.Error_KIND_REFUSED, "", "there is no cluster yet: make one with `overlayctl init`, or join one")
	}
	return nil
}

// kindOf returns the handler for a command, or nil if its kind is unknown.
func kindOf(cmd *statev1.Command) func(*command) *refusal {
	switch k := cmd.GetKind().(type) {
	case *statev1.Command_Bootstrap:
		return func(c *command) *refusal { return c.bootstrap(k.Bootstrap).under("bootstrap") }
	case *statev1.Command_AddNode:
		return func(c *command) *refusal { return c.addNode(k.AddNode).under("add_node") }
	case *statev1.Command_UpdateNode:
		return func(c *command) *refusal { return c.updateNode(k.UpdateNode).under("update_node") }
	case *statev1.Command_RemoveNode:
		return func(c *command) *refusal { return c.removeNode(k.RemoveNode).under("remove_node") }
	case *statev1.Command_CreateNetwork:
		return func(c *command) *refusal { return c.createNetwork(k.CreateNetwork).under("create_network") }
	case *statev1.Command_UpdateNetwork:
		return func(c *command) *refusal { return c.updateNetwork(k.UpdateNetwork).under("update_network") }
	case *statev1.Command_RemoveNetwork:
		return func(c *command) *refusal { return c.removeNetwork(k.RemoveNetwork).under("remove_network") }
	case *statev1.Command_AddEndpoint:
		return func(c *command) *refusal { return c.addEndpoint(k.AddEndpoint).under("add_endpoint") }
	case *statev1.Command_ConfirmEndpoint:
		return func(c *command) *refusal { return c.confirmEndpoint(k.ConfirmEndpoint).under("confirm_endpoint") }
	case *statev1.Command_MoveEndpoint:
		return func(c *command) *refusal { return c.moveEndpoint(k.MoveEndpoint).under("move_endpoint") }
	case *statev1.Command_RemoveEndpoint:
		return func(c *command) *refusal { return c.removeEndpoint(k.RemoveEndpoint).under("remove_endpoint") }
	case *statev1.Command_CollectLeases:
		return func(c *command) *refusal { return c.collectLeases(k.CollectLeases).under("collect_leases") }
	case *statev1.Command_SetSecrets:
		return func(c *command) *refusal { return c.setSecrets(k.SetSecrets).under("set_secrets") }
	case *statev1.Command_UpdateEndpoint:
		return func(c *command) *refusal { return c.updateEndpoint(k.UpdateEndpoint).under("update_endpoint") }
	case *statev1.Command_SetService:
		return func(c *command) *refusal { return c.setService(k.SetService).under("set_service") }
	case *statev1.Command_SetPolicies:
		return func(c *command) *refusal { return c.setPolicies(k.SetPolicies).under("set_policies") }
	case *statev1.Command_UpdateSettings:
		return func(c *command) *refusal { return c.updateSettings(k.UpdateSettings).under("update_settings") }
	case *statev1.Command_RaiseRules:
		return func(c *command) *refusal { return c.raiseRules(k.RaiseRules).under("raise_rules") }
	}
	return nil
}

// derive returns a pseudorandom number from the command's seed.
func (c *command) derive(purpose string, attempt int) uint64 {
	return derive(c.seed, c.index, purpose, attempt)
}

// newID derives an ID for which taken returns false.
func (c *command) newID(purpose string, taken func(uint64) bool) uint64 {
	for attempt := 0; ; attempt++ {
		if id := c.derive(purpose, attempt); id != 0 && !taken(id) {
			return id
		}
	}
}

package state

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// doBy applies a command with an explicit cluster version.
func (w *world) doBy(version uint32, kind proto.Message) *statev1.Result {
	w.t.Helper()
	c := withKind(kind)
	c.Version, c.Time, c.Seed = version, at(w.seconds), make([]byte, seedLen)
	return w.apply(wire(c))
}

// raise raises the cluster to the latest version.
func (w *world) raise() {
	w.t.Helper()
	if res := w.doBy(RulesVersion, &statev1.RaiseRules{Version: RulesVersion, Nodes: w.Index()}); res.Error != nil {
		w.t.Fatalf("the rules were not raised: %v", res.Error)
	}
}

// TestRaiseRules raises a cluster from version 1 to the latest, with replicas that follow by batches and by snapshots.
func TestRaiseRules(t *testing.T) {
	w := newWorld(t)
	red := w.network("red")
	w.endpoint(red, "web")
	if w.Rules() != 1 {
		t.Fatalf("a new cluster works by version %d of the rules, want 1", w.Rules())
	}
	if res := w.doBy(2, &statev1.CreateNetwork{Name: "blue"}); res.GetError().GetKind() != statev1.Error_KIND_REFUSED || !strings.Contains(res.Error.Message, "upgrade all nodes") {
		t.Errorf("a command of version 2 under version 1: %v", res)
	}
	for name, c := range map[string]struct {
		by   uint32
		k    *statev1.RaiseRules
		kind statev1.Error_Kind
	}{
		"by a command that others would drop fields of": {1, &statev1.RaiseRules{Version: 2, Nodes: w.Index()}, statev1.Error_KIND_INVALID},
		"with a node that nobody looked at":             {2, &statev1.RaiseRules{Version: 2, Nodes: w.Node(id(2)).Index - 1}, statev1.Error_KIND_CONFLICT},
	} {
		if res := w.doBy(c.by, c.k); res.GetError().GetKind() != c.kind {
			t.Errorf("%s: %v, want %v", name, res, c.kind)
		}
	}
	if w.Rules() != 1 {
		t.Fatal("what was refused raised the rules")
	}

	w.raise()
	w.doBy(2, &statev1.CreateNetwork{Name: "green"})
	w.raise() // again changes nothing
	if w.Rules() != RulesVersion || w.NetworkByName("green") == nil {
		t.Fatalf("the cluster works by version %d, want %d; green: %v", w.Rules(), RulesVersion, w.NetworkByName("green"))
	}
	follower := NewReplica()
	for _, b := range w.batches {
		if _, err := follower.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	loaded := NewReplica()
	if _, err := loaded.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
		t.Fatal(err)
	}
	restored := NewStore()
	if err := restored.Restore(bytes.NewReader(snapshotOf(t, w.Snapshot()))); err != nil {
		t.Fatal(err)
	}
	_, want := w.Position()
	for name, c := range map[string]*Tables{"by batches": &follower.Tables, "by a snapshot": &loaded.Tables, "restored": &restored.Tables} {
		if _, sum := c.Position(); c.Rules() != RulesVersion || sum != want {
			t.Errorf("%s: version %d, sum %x, want %d and %x", name, c.Rules(), sum, RulesVersion, want)
		}
	}
	if !bytes.Equal(copyOf(t, follower), copyOf(t, loaded)) {
		t.Error("copies that followed by batches and by a snapshot differ")
	}
	if h := partsOf(t, snapshotOf(t, w.PublicSnapshot()))[0].GetHeader(); h.Version != RulesVersion {
		t.Errorf("a node that knows less could load the snapshot: %v", h)
	}
}

// TestNewCluster checks a cluster that starts at the latest version.
func TestNewCluster(t *testing.T) {
	w := &world{t: t, Store: NewStore()}
	w.doBy(RulesVersion, &statev1.Bootstrap{ClusterId: cluster, Node: testNode(1, statev1.Role_ROLE_MANAGER), Secrets: testSecrets()})
	r := NewReplica()
	if _, err := r.Apply(w.batches[0]); err != nil {
		t.Fatal(err)
	}
	if w.Rules() != RulesVersion || r.Rules() != RulesVersion {
		t.Errorf("the store works by version %d and its copy by %d, want %d", w.Rules(), r.Rules(), RulesVersion)
	}
}

// TestNewerDelta sends a replica an unsupported cluster version. The replica stays unchanged and reports why.
func TestNewerDelta(t *testing.T) {
	w := newWorld(t)
	r := NewReplica()
	for _, b := range w.batches {
		if _, err := r.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	before := copyOf(t, r)
	_, err := r.Apply(&statev1.Batch{ClusterId: cluster, Previous: w.Index(), Index: 9, Deltas: []*statev1.Delta{
		{Index: 9, RemovedNode: id(2)}, {Index: 9, Rules: RulesVersion + 1},
	}})
	if v, ok := errors.AsType[*VersionError](err); !ok || v.Needs != RulesVersion+1 {
		t.Errorf("%v, want a VersionError", err)
	}
	if !bytes.Equal(copyOf(t, r), before) {
		t.Error("the copy changed")
	}
}

func TestNeeds(t *testing.T) {
	for _, c := range []struct {
		cmd  *statev1.Command
		want uint32
	}{
		{withKind(&statev1.CreateNetwork{Name: "red"}), 1},
		{withKind(&statev1.RaiseRules{}), 2},
		{withKind(&statev1.RaiseRules{Version: 7}), 7},
		{&statev1.Command{Version: 5}, 5},
	} {
		if got := Needs(c.cmd); got != c.want {
			t.Errorf("%v needs version %d, want %d", c.cmd, got, c.want)
		}
	}
}

// TestFieldsOfOldRules compares the state's messages with those of cluster version 1. Every new field must have a
// (since) option, or older nodes would drop it. Old fields must not change or disappear.
func TestFieldsOfOldRules(t *testing.T) {
	var old []string
	seen := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		if seen[m.FullName()] || m.ParentFile().Package() != "overlayd.state.v1" {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			if v, _ := proto.GetExtension(f.Options(), statev1.E_Since).(uint32); v > firstVersion {
				if v > RulesVersion {
					t.Errorf("%s came with version %d of the rules, and RulesVersion is %d", f.FullName(), v, RulesVersion)
				}
				continue // its option also covers nested fields
			}
			kind := f.Kind().String()
			if f.Message() != nil {
				kind = string(f.Message().FullName())
				visit(f.Message())
			}
			old = append(old, fmt.Sprintf("%s %d %v %s", f.FullName(), f.Number(), f.Cardinality(), kind))
		}
	}
	for _, m := range []proto.Message{new(statev1.Command), new(statev1.SignedBatch), new(statev1.Batch), new(statev1.Snapshot)} {
		visit(m.ProtoReflect().Descriptor())
	}
	b, err := os.ReadFile("testdata/rules-1.txt") // which never changes
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Split(strings.TrimSpace(string(b)), "\n")
	for _, f := range old {
		if !slices.Contains(want, f) {
			t.Errorf("%s: nodes of the first version of the rules do not know it; give it [(since) = %d]", f, RulesVersion)
		}
	}
	for _, f := range want {
		if !slices.Contains(old, f) {
			t.Errorf("%s: it was stored, and is gone or changed", f)
		}
	}
}

// TestLater checks the digest of fields added after version 1.
func TestLater(t *testing.T) {
	old := form(nil).text("network")
	if got := old.later("aliases").later("aliases", ""); got.sum() != old.sum() {
		t.Error("an empty field changes the digest, and nodes that do not know it have another one")
	}
	sums := map[uint64]string{old.sum(): "none"}
	for name, f := range map[string]form{
		"one":   old.later("aliases", "a"),
		"two":   old.later("aliases", "a", "b"),
		"other": old.later("ports", "a"),
		"both":  old.later("aliases", "a").later("ports", "a"),
	} {
		if same := sums[f.sum()]; same != "" {
			t.Errorf("%s has the digest of %s", name, same)
		}
		sums[f.sum()] = name
	}
}

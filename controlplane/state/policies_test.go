package state

import (
	"bytes"
	"fmt"
	"maps"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func policiesOf(t *Tables) (out string) {
	for _, p := range t.Policies() {
		out += fmt.Sprintf("%s/%s=%s ", p.Network, p.Name, p.Spec)
	}
	return out
}

func TestPolicies(t *testing.T) {
	w := newWorld(t)
	p := func(name, spec string) *statev1.Policy {
		return &statev1.Policy{Network: "red", Name: name, Spec: spec}
	}
	put := func(all ...*statev1.Policy) *statev1.SetPolicies { return &statev1.SetPolicies{Put: all} }
	if v := Needs(withKind(put())); v != 5 {
		t.Errorf("policies need version %d", v)
	}
	w.raise()
	red, early := w.network("red"), NewReplica()
	w.doBy(5, put(p("b", "1"), p("a", "2"), p("c", "3")))
	if _, err := early.Adopt(w.Store); err != nil {
		t.Fatal(err)
	}
	w.doBy(5, &statev1.SetPolicies{Put: []*statev1.Policy{p("a", "4")}, Remove: []*statev1.Policy{p("c", "")}})
	w.must(&statev1.RemoveNetwork{Id: red.Id})
	before := w.Index()
	w.doBy(5, put(p("a", "4")))
	for want, k := range map[string]*statev1.SetPolicies{
		"put[1].name":   put(p("d", "5"), p("D", "5")),
		"put[1].spec":   put(p("d", "5"), p("e", strings.Repeat("x", maxSpec+1))),
		"named twice":   {Put: []*statev1.Policy{p("a", "5")}, Remove: []*statev1.Policy{p("a", "")}},
		"no policy \"c": {Put: []*statev1.Policy{p("d", "5")}, Remove: []*statev1.Policy{p("c", "")}},
	} {
		if bad := w.doBy(5, k).Error; !strings.Contains(bad.GetField()+bad.GetMessage(), want) {
			t.Errorf("%v, want %s", bad, want)
		}
	}
	if w.Index() != before {
		t.Error("a refused or unchanged policy has changed the state")
	}

	follower, restored := NewReplica(), NewStore()
	for _, b := range w.batches {
		if _, err := follower.Apply(b); err != nil {
			t.Fatal(err)
		}
	}
	deltas, err := early.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot())))
	if err != nil || len(deltas) != 3 || deltas[1].RemovedPolicy.GetName() != "c" || deltas[2].Policy.GetSpec() != "4" {
		t.Errorf("a snapshot changes %v, %v", deltas, err)
	}
	if err := restored.Restore(bytes.NewReader(snapshotOf(t, w.Snapshot()))); err != nil {
		t.Fatal(err)
	}
	for i, tables := range []*Tables{&w.Tables, &follower.Tables, &early.Tables, &restored.Tables} {
		if got := policiesOf(tables); got != "red/a=4 red/b=1 " || !maps.Equal(tables.Digest(), w.Digest()) {
			t.Errorf("copy %d has %s, or another digest", i, got)
		}
	}
	if w.doBy(5, put(p("a", "5"))); maps.Equal(follower.Digest(), w.Digest()) {
		t.Error("the digest does not cover policies")
	}
}

func TestTraits(t *testing.T) {
	w := newWorld(t)
	w.raise()
	e := w.endpoint(w.network("red"), "web")
	traits, container := &statev1.Traits{Labels: []string{"a=1", "b="}, Policy: "{}"}, &statev1.Container{Name: "web"}
	for _, step := range []struct {
		update *statev1.UpdateEndpoint
		want   *statev1.Endpoint
	}{
		{&statev1.UpdateEndpoint{Traits: &statev1.Traits{Labels: []string{"b=", "a=1"}, Policy: "{}"}}, &statev1.Endpoint{Traits: traits}},
		{&statev1.UpdateEndpoint{Container: container}, &statev1.Endpoint{Traits: traits, Container: container}},
		{&statev1.UpdateEndpoint{Traits: &statev1.Traits{Labels: []string{"a"}}}, &statev1.Endpoint{Traits: traits, Container: container}},
		{&statev1.UpdateEndpoint{Traits: new(statev1.Traits)}, &statev1.Endpoint{Container: container}},
		{&statev1.UpdateEndpoint{Traits: traits}, &statev1.Endpoint{Traits: traits, Container: container}},
		{&statev1.UpdateEndpoint{Taken: new(statev1.Taken)}, new(statev1.Endpoint)}, // a successor inherits nothing
	} {
		step.update.Id = e.Id
		w.doBy(5, step.update)
		loaded := NewReplica()
		if _, err := loaded.Load(bytes.NewReader(snapshotOf(t, w.PublicSnapshot()))); err != nil {
			t.Fatal(err)
		}
		if got := loaded.Endpoint(e.Id); !proto.Equal(got.Traits, step.want.Traits) || !proto.Equal(got.Container, step.want.Container) {
			t.Errorf("after %v it is %v", step.update, got)
		}
	}
}

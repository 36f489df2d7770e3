package policies

import (
	"maps"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

func TestDiffPolicies(t *testing.T) {
	file, err := policyfile.Parse([]byte(`{network: blue, policies: [
  {name: same, select: a, ingress: []}, {name: other, select: b, ingress: []}, {name: new, select: c, ingress: []}]}`))
	if err != nil {
		t.Fatal(err)
	}
	specs := map[string]string{}
	for _, p := range file.Policies {
		specs[p.Name] = p.Spec
	}
	set, changes := diffPolicies([]*statev1.Policy{
		{Network: "blue", Name: "same", Spec: specs["same"]},
		{Network: "blue", Name: "other", Spec: specs["same"]},
		{Network: "blue", Name: "absent", Spec: specs["same"]},
		{Network: "red", Name: "new", Spec: specs["new"]},
	}, file)

	actions := map[string]string{}
	for _, c := range changes {
		actions[c.Name] = c.Action
	}
	if want := map[string]string{"same": "unchanged", "other": "replaced", "new": "created"}; !maps.Equal(actions, want) {
		t.Errorf("the changes are %v, want %v", actions, want)
	}
	var put []string
	for _, p := range set.Put {
		put = append(put, p.Name)
	}
	slices.Sort(put)
	if !slices.Equal(put, []string{"new", "other"}) || len(set.Remove) > 0 {
		t.Errorf("the command is %v", set)
	}
}

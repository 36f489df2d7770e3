package swarm

import (
	"maps"
	"os"
	"testing"
)

const storedMatch = `{"node":"A","proof":2,"address":"192.0.2.1"}`

func TestStoredFormats(t *testing.T) {
	want := map[string]match{"a": {"A", proven, at(1)}}
	var r record
	r.config.Spec.Labels = map[string]string{"overlayd.v1.follow": "true", "overlayd.v1.member.a": storedMatch, "team": "ops"}
	if r.decode(r.config.Spec.Labels); !r.Follow || !maps.Equal(r.Matches, want) || r.changed() {
		t.Errorf("the labels give %+v, and that gives %v", r, r.labels())
	}
	s := store{file: t.TempDir() + "/swarm.json"}
	if err := os.WriteFile(s.file, []byte(`{"cluster":"c","swarm":"s","follow":true,"matches":{"a":`+storedMatch+`}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := s.load("c"); got == nil || !got.Follow || got.Swarm != "s" || !maps.Equal(got.Matches, want) {
		t.Errorf("the file gives %+v", got)
	}
	if got := s.load("other"); got != nil {
		t.Errorf("another cluster gets %+v", got)
	}
}

// Managers would rewrite a record forever if it changed with each reading.
func FuzzLabels(f *testing.F) {
	for _, value := range []string{storedMatch, "", "null", `{"address":"x"}`, `{"node":"\ud800"}`} {
		f.Add(memberLabel+"a", value)
	}
	f.Add(followLabel, "yes")
	f.Fuzz(func(t *testing.T, key, value string) {
		var r record
		r.config.Spec.Labels = map[string]string{key: value}
		r.decode(r.config.Spec.Labels)
		r.config.Spec.Labels = r.labels()
		if r.decode(r.config.Spec.Labels); r.changed() {
			t.Errorf("%q becomes %q", r.config.Spec.Labels, r.labels())
		}
	})
}

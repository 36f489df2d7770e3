package controlplane

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestLocalFile reads node.json from other releases: without a version, with unknown keys, and in a newer format.
func TestLocalFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.json")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const known = `"cluster_id": "00000000000000c1", "node_id": "00000000000000a1", "name": "a", "addresses": ["192.0.2.1"], "joined": 7`
	write(`{` + known + `, "later": {"list": [1, 2]}}`)
	l, err := loadLocal(file)
	if err != nil {
		t.Fatal(err)
	}
	l.Joined = 8
	if err := l.save(file); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var got struct {
		Version int             `json:"version"`
		Name    string          `json:"name"`
		Joined  int             `json:"joined"`
		Later   json.RawMessage `json:"later"`
	}
	if err := json.Unmarshal(b, &got); err != nil {
		t.Fatal(err)
	}
	if got.Version != 1 || got.Name != "a" || got.Joined != 8 || !strings.Contains(string(got.Later), "list") {
		t.Errorf("what was saved lacks something: %s", b)
	}
	if again, err := loadLocal(file); err != nil || again.Joined != 8 || again.NodeID != l.NodeID {
		t.Errorf("%+v, %v", again, err)
	}

	write(`{"version": 3, ` + known + `}`)
	if _, err := loadLocal(file); err == nil || !strings.Contains(err.Error(), "newer release") {
		t.Errorf("a newer form: %v", err)
	}
}

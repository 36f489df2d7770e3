package endpoint

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/vtep/link"
)

// TestLoadTakesTheNewerRecords saves two versions of a table, damages the files, and loads them. The second version changes the label of
// a, adds b and removes c.
func TestLoadTakesTheNewerRecords(t *testing.T) {
	withoutRevisions := func(b []byte) []byte { return regexp.MustCompile(`,\s*"revision": \d+`).ReplaceAll(b, nil) }
	relabelled := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(`"new"`), []byte(`"newest"`)) }
	for name, c := range map[string]struct {
		damage  func(older, newer []byte) (file, copy []byte) // nil = missing
		want    string
		current bool
	}{
		"intact":                 {func(_, n []byte) ([]byte, []byte) { return n, n }, "a=new b=new ", true},
		"missing":                {func(_, n []byte) ([]byte, []byte) { return nil, n }, "a=new b=new ", true},
		"cut short":              {func(_, n []byte) ([]byte, []byte) { return n[:len(n)/2], n }, "a=new b=new ", true},
		"older":                  {func(o, n []byte) ([]byte, []byte) { return o, n }, "a=new b=new ", true},
		"changed by 0.4.0":       {func(_, n []byte) ([]byte, []byte) { return relabelled(n), n }, "a=newest b=newest ", true},
		"written by 0.1.0":       {func(o, n []byte) ([]byte, []byte) { return withoutRevisions(n), o }, "a=new b=new ", true},
		"no copy":                {func(_, n []byte) ([]byte, []byte) { return n, nil }, "a=new b=new ", false},
		"older, and no copy":     {func(o, _ []byte) ([]byte, []byte) { return o, nil }, "a=old b=lost c=old ", false},
		"the copy has a removed": {func(o, _ []byte) ([]byte, []byte) { return nil, o }, "a=old b=lost ", false},
	} {
		t.Run(name, func(t *testing.T) {
			log, dir := slog.New(slog.DiscardHandler), t.TempDir()
			path, copyPath := filepath.Join(dir, "file"), filepath.Join(dir, "copy")
			host := &Host{Boot: "this", Identify: func(string) (link.Identity, error) { return link.Identity{}, nil }}
			host.Survivors = func(_ uint64, known map[string]bool) (out []link.Survivor, _ error) {
				for _, id := range []string{"a", "b"} {
					if !known[id] {
						out = append(out, link.Survivor{ID: id})
					}
				}
				return out, nil
			}
			table := NewTable(path, copyPath, host, health.New(log))
			save := func(label string, ids ...string) []byte {
				for _, id := range ids {
					table.Put(id, &Record{Data: Data{ID: id, Boot: "this", Identity: Identity{Labels: map[string]string{"v": label}}}, State: State{Confirmed, Up}})
				}
				err := table.Save()
				b, _ := os.ReadFile(copyPath)
				if err != nil || len(b) == 0 {
					t.Fatal("no copy:", err)
				}
				return b
			}
			older := save("old", "a", "c")
			table.Put("c", nil)
			file, copied := c.damage(older, save("new", "a", "b"))
			for name, content := range map[string][]byte{path: file, copyPath: copied} {
				err := os.Remove(name)
				if content != nil {
					err = os.WriteFile(name, content, 0o600)
				}
				if err != nil {
					t.Fatal(err)
				}
			}

			table = NewTable(path, copyPath, host, health.New(log))
			current, got := table.Load(true, 1, log), ""
			for _, r := range table.All() {
				label := r.Identity.Labels["v"]
				if r.Identity.Lost {
					label = "lost"
				}
				got += r.ID + "=" + label + " "
			}
			if got != c.want || current != c.current {
				t.Errorf("%q, current: %t; want %q, %t", got, current, c.want, c.current)
			}
		})
	}
}

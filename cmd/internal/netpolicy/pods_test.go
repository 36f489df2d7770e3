package netpolicy

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// During an upgrade, a daemon reads the file of the former agent.
func TestPodFileFormat(t *testing.T) {
	const stored = `{"Policies":[{"Group":"shop","Name":"db","Selector":{"Labels":[{"Key":"app","Values":["api"],"Not":true}]},"Audit":true,"Isolates":[true,false],` +
		`"Rules":[[{"Peers":[{"Block":"10.0.0.0/8","Except":["10.1.0.0/16"]},{"Subjects":{"Labels":[{"Key":"app"}]},"Groups":{}}],` +
		`"Ports":[{"Protocol":6,"First":1,"Last":2},{"Protocol":17,"Name":"dns"}]}],null]}],` +
		`"Subjects":[{"ID":"u","Name":"shop/db","Group":"shop","Addresses":["10.244.0.2"],"Labels":{"app":"db"},"Ports":[{"Name":"dns","Protocol":17,"Number":53}],"Local":true}],` +
		`"Groups":{"shop":{"team":"a"}}}`
	file := PodFile(filepath.Join(t.TempDir(), "socket"))
	if w, err := readPods(file, position{}); w != nil || err != nil || filepath.Base(file) != "pod-policy-1.json" {
		t.Fatalf("without %s: %v, %v", file, w, err)
	}
	if err := os.WriteFile(file, []byte(stored), 0o600); err != nil {
		t.Fatal(err)
	}
	linktest.Must(t, NewPodWriter(file).Commit(policy.Change{}, formerDaemon))
	if written := jsonLine(readAsFormerRelease(t, file)); string(written) != stored+"\n" {
		t.Errorf("got %s", written)
	}
}

// readAsFormerRelease reads the file as release 0.4.0 does.
func readAsFormerRelease(t *testing.T, file string) *policy.World {
	w := new(policy.World)
	b, err := os.ReadFile(file)
	linktest.Must(t, err, json.Unmarshal(b, w))
	return w
}

// formerDaemon answers as release 0.4.0 does, and confirm as this one.
func formerDaemon() (uint64, error)           { return 0, nil }
func (w *PodWriter) confirm() (uint64, error) { return w.revision, nil }

func TestFormerReleaseGetsTheWholeWorld(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pods")
	w := NewPodWriter(file)
	var loaded *policy.World
	former := func() (uint64, error) {
		loaded = readAsFormerRelease(t, file)
		return formerDaemon()
	}
	check := func(when string, got *policy.World) {
		t.Helper()
		if encoded(got) != encoded(w.State().World()) {
			t.Errorf("%s: it has %d of %d pods", when, len(got.Subjects), len(w.State().Subjects))
		}
	}
	linktest.Must(t, w.Commit(smallCluster(), former), w.Commit(removal("s1"), former))
	check("before the upgrade", loaded)
	check("after a restart of the former daemon", readAsFormerRelease(t, file))

	linktest.Must(t, w.Commit(removal("s2"), w.confirm), w.Commit(removal("s3"), w.confirm), w.Commit(policy.Change{}, former))
	check("after a rollback of the daemon alone", loaded)

	linktest.Must(t, w.Commit(removal("s4"), w.confirm))
	if w.Commit(policy.Change{}, func() (uint64, error) { return 0, errors.New("down") }) == nil {
		t.Error("a commit has succeeded without a daemon")
	}
	check("while no daemon runs", readAsFormerRelease(t, file))

	linktest.Must(t, w.Commit(removal("s5"), w.confirm), w.Commit(removal("s6"), w.confirm), w.Close())
	check("after the agent's end", readAsFormerRelease(t, file))
}

func TestJournalAfterACrash(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pods")
	w := NewPodWriter(file)
	defer w.Close()
	linktest.Must(t, w.Commit(smallCluster(), w.confirm), w.Commit(removal("s1"), w.confirm))
	_, err := w.journal.WriteAt([]byte(`{"Subj`), w.header.end)
	linktest.Must(t, err)
	if encoded(NewPodWriter(file).State().World()) != encoded(w.State().World()) {
		t.Error("an unfinished append has damaged the journal")
	}
	linktest.Must(t, os.WriteFile(file, jsonLine(new(policy.World)), 0o600))
	if len(NewPodWriter(file).State().Subjects) > 0 {
		t.Error("the journal counts although release 0.4.0 has written the file since")
	}
}

func FuzzJournal(f *testing.F) {
	const world, change = "{}\n", `{"Subjects":{"a":{"ID":"a","Local":true},"b":null},"Groups":{"g":{}}}` + "\n"
	h := journalHeader{base: 1, changes: int64(headerLength + len(world)), end: int64(headerLength + len(world+change))}
	f.Add(append(h.encode(), world+change...))
	f.Fuzz(func(t *testing.T, content []byte) {
		path := filepath.Join(t.TempDir(), "journal")
		linktest.Must(t, os.WriteFile(path, content, 0o600))
		if u, err := readJournal(path, position{}); err == nil {
			policy.NewIncremental(u.state())
		}
	})
}

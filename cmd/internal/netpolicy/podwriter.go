package netpolicy

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"

	"github.com/overlayd/overlayd/internal/policy"
)

// minJournal is how many bytes of changes a journal may always have. Beyond that, it starts again when they outgrow its world.
const minJournal = 1 << 20

// PodWriter is the agent's side of the PodFile. It writes whole worlds until the daemon confirms a revision, which release 0.4.0 never
// does. Then it appends changes to a journal. After any failure it starts again with a whole world.
type PodWriter struct {
	file     string
	state    *policy.State
	revision uint64
	loaded   bool // the kernel has the state; unused with a journal

	journal *os.File // nil while the file has a whole world
	header  journalHeader
}

// NewPodWriter starts with the state that an earlier process has left. It writes nothing yet.
func NewPodWriter(file string) *PodWriter {
	return &PodWriter{file: file, state: formerState(file), revision: 1 + rand.Uint64N(1<<62)}
}

func formerState(file string) *policy.State {
	u, _ := readPods(file, position{})
	if u != nil {
		return u.state()
	}
	// Without its journal the file still has the local pods, and the API has all others.
	var content podFile
	b, _ := os.ReadFile(file)
	if err := json.Unmarshal(b, &content); err != nil {
		return policy.NewState(new(policy.World))
	}
	return policy.NewState(&content.World)
}

// State returns the result of all changes. The caller must not modify it.
func (w *PodWriter) State() *policy.State { return w.state }

// Commit makes a change, which may be empty, and returns when the kernel has it. reload calls the daemon's Pods.Reload. After an error
// the state has the change, and the next call tries again.
func (w *PodWriter) Commit(c policy.Change, reload func() (revision uint64, err error)) error {
	local := w.state.ChangesLocalWorld(c)
	if !c.Empty() {
		w.state.Apply(c)
		w.revision++
		w.loaded = false
	}
	if w.journal != nil {
		// The daemon is asked even without a change, because one of release 0.4.0 may have replaced it.
		done := w.commitToJournal(c, local, reload)
		if done {
			return nil
		}
		w.closeJournal()
	}
	if w.loaded {
		return nil
	}
	if err := w.writeWhole(); err != nil {
		return err
	}
	revision, err := reload()
	if err != nil {
		return err
	}
	w.loaded = true
	if revision == w.revision && len(w.state.Policies) > 0 {
		w.startJournal()
	}
	return nil
}

// commitToJournal reports whether the kernel has the change. If a failure lasts, the attempt with a whole world reports it.
func (w *PodWriter) commitToJournal(c policy.Change, local bool, reload func() (uint64, error)) bool {
	if len(w.state.Policies) == 0 {
		return false // nothing changes from now on
	}
	if err := w.append(c, local); err != nil {
		return false
	}
	revision, err := reload()
	if err != nil || revision != w.revision {
		return false
	}
	if w.header.end-w.header.changes > max(w.header.changes, minJournal) {
		w.startJournal()
	}
	return true
}

func (w *PodWriter) append(c policy.Change, local bool) error {
	if c.Empty() {
		return nil
	}
	if local { // first, so that the file is never older than the kernel
		if err := w.writeLocal(); err != nil {
			return err
		}
	}
	line := jsonLine(c)
	if _, err := w.journal.WriteAt(line, w.header.end); err != nil {
		return err
	}
	w.header.end += int64(len(line))
	_, err := w.journal.WriteAt(w.header.encode(), 0)
	return err
}

// startJournal replaces the journal with one that has no changes. If that fails, the files still have the state.
func (w *PodWriter) startJournal() {
	w.closeJournal()
	w.loaded = true
	world := jsonLine(w.state.World())
	end := int64(headerLength + len(world))
	w.header = journalHeader{base: w.revision, changes: end, end: end}
	if err := replaceFile(journalOf(w.file), append(w.header.encode(), world...)); err != nil {
		return
	}
	if err := w.writeLocal(); err != nil {
		return
	}
	w.journal, _ = os.OpenFile(journalOf(w.file), os.O_WRONLY, 0) // nil on an error
}

func (w *PodWriter) closeJournal() {
	if w.journal != nil {
		w.journal.Close()
		w.journal, w.loaded = nil, false
	}
}

func (w *PodWriter) writeLocal() error {
	return replaceFile(w.file, jsonLine(podFile{Journal: true, World: *w.state.LocalWorld()}))
}

func (w *PodWriter) writeWhole() error {
	if err := replaceFile(w.file, jsonLine(podFile{Revision: w.revision, World: *w.state.World()})); err != nil {
		return fmt.Errorf("passing the NetworkPolicies to the daemon: %w", err)
	}
	_ = os.Remove(journalOf(w.file)) // nothing refers to it any more
	return nil
}

// Close leaves a whole world in the file, because the next daemon may be of release 0.4.0.
func (w *PodWriter) Close() error {
	if w.journal == nil && !w.loaded {
		return nil
	}
	w.closeJournal()
	return w.writeWhole()
}

func jsonLine(value any) []byte {
	b, _ := json.Marshal(value) // all values here can be encoded
	return append(b, '\n')
}

func replaceFile(path string, content []byte) error {
	if err := os.WriteFile(path+".new", content, 0o600); err != nil {
		_ = os.Remove(path + ".new") // the file system may be full
		return err
	}
	return os.Rename(path+".new", path)
}

package netpolicy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/overlayd/overlayd/internal/policy"
)

// PodFile returns the path of the file with the policy.World of Kubernetes, given that of the daemon's socket. Like the pods, the file
// outlasts both programs but not a reboot. Release 0.4.0 reads and writes it too: see docs/adr/0059-pod-changes-go-through-a-journal.md.
func PodFile(socket string) string { return filepath.Join(filepath.Dir(socket), "pod-policy-1.json") }

// podFile is the content of that file. Release 0.4.0 knows only World.
type podFile struct {
	// Journal means that the journal has the state, and that World is only its policy.State.LocalWorld.
	Journal bool `json:",omitempty"`
	// Revision identifies a state. Each writer starts at a random number, and each change adds one.
	Revision uint64 `json:",omitempty"`
	policy.World
}

// journalMark begins a podFile that has Journal, so a reader can skip the rest.
const journalMark = `{"Journal":true,`

// journalOf returns the path of the journal. It has a line each for a journalHeader, a policy.World, and every policy.Change since.
func journalOf(file string) string { return file + ".journal" }

// journalHeader is overwritten after each append. So a reader ignores an unfinished append, and notices a truncated journal.
type journalHeader struct {
	base    uint64 // the revision of the world
	changes int64  // the offset of the first change
	end     int64
}

const (
	headerFormat = "%016x %016x %016x\n"
	headerLength = 3 * 17
)

func (h journalHeader) encode() []byte {
	return fmt.Appendf(nil, headerFormat, h.base, h.changes, h.end)
}

var errDamagedJournal = errors.New("its journal is damaged")

// position says how far a reader has come. The zero value is the start.
type position struct {
	revision uint64
	journal  journalHeader
}

// unread is what follows a position.
type unread struct {
	world   *policy.World // nil = the changes apply to what the reader has
	changes []policy.Change
	next    position
}

// state needs a world.
func (u *unread) state() *policy.State {
	s := policy.NewState(u.world)
	for _, c := range u.changes {
		s.Apply(c)
	}
	return s
}

// readPods returns nil if there is no file.
func readPods(file string, from position) (*unread, error) {
	f, err := os.Open(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	start := make([]byte, len(journalMark))
	_, _ = f.ReadAt(start, 0) // the next read fails too
	if string(start) == journalMark {
		return readJournal(journalOf(file), from)
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return nil, err
	}
	var content podFile
	if err := json.Unmarshal(b, &content); err != nil {
		return nil, err
	}
	return &unread{world: &content.World, next: position{revision: content.Revision}}, nil
}

func readJournal(path string, from position) (*unread, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h, err := readHeader(f)
	if err != nil {
		return nil, err
	}
	u := &unread{next: position{from.revision, h}}
	var offset int64
	switch h.base {
	case from.revision: // a new journal begins with what the reader has
		offset = h.changes
	case from.journal.base:
		offset = from.journal.end
	default:
		offset, u.world, u.next.revision = h.changes, new(policy.World), h.base
		b, err := readRange(f, headerLength, h.changes)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(b, u.world); err != nil {
			return nil, fmt.Errorf("%w: %w", errDamagedJournal, err)
		}
	}
	b, err := readRange(f, offset, h.end)
	if err != nil {
		return nil, err
	}
	for line := range bytes.Lines(b) {
		var c policy.Change
		if err := json.Unmarshal(line, &c); err != nil {
			return nil, fmt.Errorf("%w: %w", errDamagedJournal, err)
		}
		u.changes = append(u.changes, c)
		u.next.revision++
	}
	return u, nil
}

func readHeader(f *os.File) (h journalHeader, err error) {
	b, err := readRange(f, 0, headerLength)
	if err != nil {
		return h, err
	}
	info, err := f.Stat()
	if err != nil {
		return h, err
	}
	_, err = fmt.Sscanf(string(b), headerFormat, &h.base, &h.changes, &h.end)
	inOrder := headerLength < h.changes && h.changes <= h.end && h.end <= info.Size()
	if err != nil || h.base == 0 || !inOrder {
		return h, errDamagedJournal
	}
	return h, nil
}

func readRange(f *os.File, from, to int64) ([]byte, error) {
	if to < from {
		return nil, errDamagedJournal
	}
	b := make([]byte, to-from)
	_, err := f.ReadAt(b, from)
	if errors.Is(err, io.EOF) {
		return nil, errDamagedJournal
	}
	return b, err
}

// RemovePods removes the file and its journal.
func RemovePods(file string) error {
	return errors.Join(os.RemoveAll(file), os.RemoveAll(journalOf(file)))
}

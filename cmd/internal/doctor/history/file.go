package history

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/durable"
)

// The file has one entry a line: the CRC-32 of its JSON in 8 hex digits, a space, and the JSON. A later entry replaces an
// earlier one for the same event. A damaged line costs only that entry. A release may add keys without a new format number.
const (
	format = 1
	// minRewrite is the size in bytes below which the file only grows. Above it, the file is rewritten when it has doubled.
	minRewrite = 512 << 10
	// maxFile is how many bytes are read. It is twice the size of maxEvents events with the longest texts.
	maxFile = 8 << 20
)

// entry is one line of the file. It has one of its fields.
type entry struct {
	Process *process `json:"process,omitempty"`
	Event   *event   `json:"event,omitempty"`
	Deleted uint64   `json:"deleted,omitempty"` // ID of an event
}

// process describes the daemon that writes the file.
type process struct {
	Format  int    `json:"format"`
	Boot    string `json:"boot"`              // differs after a reboot
	Stopped bool   `json:"stopped,omitempty"` // it ended in an orderly way
}

// contents is what a file holds.
type contents struct {
	process *process // the last one; nil if there is none
	events  []*event // sorted by ID
	damaged int      // lines
}

// errNewer means that the file must be left alone.
var errNewer = errors.New("a newer release wrote it")

func appendEntry(b []byte, e entry) []byte {
	text, err := json.Marshal(e)
	if err != nil {
		return b // a time beyond the year 9999
	}
	return fmt.Appendf(b, "%s %s\n", checksum(text), text)
}

func checksum(text []byte) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE(text)) }

func parse(data []byte) (c contents, err error) {
	events := map[uint64]*event{}
	for line := range bytes.Lines(data) {
		line, whole := bytes.CutSuffix(line, []byte("\n"))
		sum, text, _ := bytes.Cut(line, []byte(" "))
		var e entry
		switch {
		case !whole || string(sum) != checksum(text) || json.Unmarshal(text, &e) != nil:
			c.damaged++
		case e.Process != nil && e.Process.Format > format:
			return contents{}, fmt.Errorf("%w, in format %d", errNewer, e.Process.Format)
		case e.Process != nil:
			c.process = e.Process
		case e.Event != nil:
			events[e.Event.ID] = e.Event
		default:
			delete(events, e.Deleted)
		}
	}
	c.events = slices.SortedFunc(maps.Values(events), func(a, b *event) int { return cmp.Compare(a.ID, b.ID) })
	for _, e := range c.events {
		e.saved = e.End
	}
	return c, nil
}

// file appends to the stored record. It belongs to one goroutine.
type file struct {
	path    string
	size    int  // 0 = there is no file
	compact int  // the size after the last rewrite
	broken  bool // the file lacks entries, or may end within a line
}

// removeTemporaryFiles deletes what interrupted rewrites have left. Such a file has the record's name, a dot and a random number.
// A number of up to four digits may be an operator's copy, so that file stays.
func (f *file) removeTemporaryFiles() {
	dir, name := filepath.Dir(f.path), filepath.Base(f.path)
	entries, _ := os.ReadDir(dir) // opening the record reports the error
	for _, entry := range entries {
		suffix, sameName := strings.CutPrefix(entry.Name(), name+".")
		isLongNumber := len(suffix) > 4 && strings.Trim(suffix, "0123456789") == ""
		if sameName && isLongNumber {
			_ = os.Remove(filepath.Join(dir, entry.Name())) // it only takes space
		}
	}
}

// read returns the contents of the file, if there is one, and removes what an interrupted rewrite has left.
func (f *file) read() (contents, error) {
	f.removeTemporaryFiles()
	in, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return contents{}, nil
	}
	f.broken = true
	if err != nil {
		return contents{}, err
	}
	defer in.Close()
	data, err := io.ReadAll(io.LimitReader(in, maxFile))
	if err != nil {
		return contents{}, err
	}
	c, err := parse(data)
	f.size, f.broken = len(data), c.damaged > 0
	return c, err
}

// wantsAll reports whether the next write must replace the file.
func (f *file) wantsAll() bool {
	return f.broken || f.size == 0 || f.size > max(minRewrite, 2*f.compact)
}

// replace writes the whole record.
func (f *file) replace(data []byte) error {
	write := durable.Write
	if f.size == 0 { // there is nothing to lose, and waiting for the disk would delay Raft's first writes
		write = durable.WriteSoon
	}
	err := write(f.path, durable.Bytes(data))
	f.broken = err != nil
	if err == nil {
		f.size, f.compact = len(data), len(data)
	}
	return err
}

// append adds entries without waiting for the disk. It fails if the file has been removed.
func (f *file) append(data []byte) error {
	out, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err == nil {
		_, err = out.Write(data)
		err = errors.Join(err, out.Close())
	}
	f.size, f.broken = f.size+len(data), err != nil
	return err
}

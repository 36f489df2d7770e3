package timeline

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/overlayd/overlayd/controlplane/durable"
)

const (
	historyFile = "timeline.json"
	maxChanges  = 500 // older ones are dropped
)

// history is the latest changes, ordered by time.
type history struct {
	Recorded int      `json:"recorded"` // how many changes there were, dropped ones included
	Changes  []change `json:"changes"`
}

func (h *history) add(changes []change) {
	for _, c := range changes {
		h.Recorded++
		c.Seq = h.Recorded
		h.Changes = append(h.Changes, c)
	}
	sortByTime(h.Changes)
	h.Changes = h.Changes[max(0, len(h.Changes)-maxChanges):]
}

// after returns the changes that were recorded after the first n.
func (h *history) after(n int) (out []change) {
	for _, c := range h.Changes {
		if c.Seq > n {
			out = append(out, c)
		}
	}
	return out
}

func (h *history) save(dir string) error {
	text, err := json.Marshal(h)
	if err == nil {
		err = durable.WriteSoon(filepath.Join(dir, historyFile), durable.Bytes(text))
	}
	if err != nil {
		return fmt.Errorf("save the timeline: %w", err)
	}
	return nil
}

// load returns an empty history if the recorder has saved none yet.
func load(dir string) (*history, error) {
	h := new(history)
	text, err := os.ReadFile(filepath.Join(dir, historyFile))
	if err == nil {
		err = json.Unmarshal(text, h)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the timeline: %w; `reset` starts a new one", err)
	}
	return h, nil
}

package reach

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"github.com/overlayd/overlayd/controlplane/durable"
)

// The reasons for a mark that no operator has set.
const (
	causeJoin  = "join"  // a filter kept the manager from calling back, and no router translated the host's address
	causeLater = "later" // the node has marked itself
)

// record says how a node got its mark. It is zero for all other marks, which stay as they are.
type record struct {
	Node   string     `json:"node"`
	Cause  string     `json:"cause"`
	Time   time.Time  `json:"time"`
	Source netip.Addr `json:"source"`           // as a manager saw it
	Nearby bool       `json:"nearby,omitempty"` // the way to the manager does not cross the internet
}

func loadRecord(file string) (record, error) {
	var r record
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil {
		return record{}, err
	}
	return r, nil
}

func (r record) save(file string) error {
	if r.Node == "" {
		return os.RemoveAll(file)
	}
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return durable.Write(file, durable.Bytes(append(b, '\n')))
}

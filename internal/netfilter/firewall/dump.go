package firewall

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os/exec"
	"strings"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// dump holds the kernel's answers from which a Ruleset is compiled. While it is live, it asks the kernel and records the answers.
type dump struct {
	Lists        map[string][]nft.Attrs `json:",omitempty"` // of nftables, by request
	Legacy       []legacyTable          `json:",omitempty"`
	LegacySuffix bool                   `json:",omitempty"` // the host has the program iptables-legacy
	Indexes      map[string]int         `json:",omitempty"` // of the devices, if a rule needs them

	live            bool
	leavesLargeSets bool // see ReadLive
	onlyIptables    bool // see ReadIptables
	conn            *nft.Conn
}

type legacyTable struct {
	Family int
	Name   string
	Block  []byte
	Starts map[uint32]string
}

func (d *dump) close() {
	if d.conn != nil {
		d.conn.Close()
	}
	d.live, d.conn = false, nil
}

func (d *dump) list(t *nftables.Table, kind uint16, set string) (out []nft.Attrs, err error) {
	key := fmt.Sprintf("%d %d %+q %+q", kind, t.Family, t.Name, set)
	if !d.live {
		return d.Lists[key], nil
	}
	if d.conn == nil {
		d.conn, err = nft.Dial()
		if err != nil {
			return nil, err
		}
	}
	out, err = d.conn.List(t, kind, set)
	if len(out) > 0 {
		d.Lists[key] = out
	}
	return out, err
}

func (d *dump) legacyTables(l *layout) (names []string) {
	if d.live {
		names = strings.Fields(procfile.Read(l.tablesFile()))
		if len(names) > 0 {
			_, err := exec.LookPath("iptables-legacy")
			d.LegacySuffix = err == nil
		}
		return names
	}
	for _, t := range d.Legacy {
		if t.Family == l.family {
			names = append(names, t.Name)
		}
	}
	return names
}

func (d *dump) legacyEntries(l *layout, name string) (block []byte, starts map[uint32]string, err error) {
	if d.live {
		block, starts, err = l.entries(name)
		d.Legacy = append(d.Legacy, legacyTable{l.family, name, block, maps.Clone(starts)})
		return block, starts, err
	}
	starts = map[uint32]string{}
	for _, t := range d.Legacy {
		if t.Family == l.family && t.Name == name {
			maps.Copy(starts, t.Starts)
			return t.Block, starts, nil
		}
	}
	return nil, starts, nil
}

// readIndexes is for rules that name devices by their index. If it fails, these are unknown.
func (d *dump) readIndexes() {
	if d.live && d.Indexes == nil {
		d.Indexes = map[string]int{"": 0}
		all, _ := net.Interfaces()
		for _, device := range all {
			d.Indexes[device.Name] = device.Index
		}
	}
}

// MarshalJSON saves the rules in the kernel's encoding. They must come from Read(nil).
func (r *Ruleset) MarshalJSON() ([]byte, error) {
	if r.dump == nil {
		return []byte("{}"), nil
	}
	return json.Marshal(r.dump)
}

// UnmarshalJSON loads the rules that MarshalJSON saved on a machine of the same byte order.
func (r *Ruleset) UnmarshalJSON(data []byte) error {
	d := new(dump)
	if err := json.Unmarshal(data, d); err != nil {
		return err
	}
	loaded, err := d.compile(func(*Chain) bool { return true })
	if err == nil {
		*r = *loaded
	}
	return err
}

package controlplane

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// The formats of the file that holds local. A later release may add keys without a new format, because releases that do
// not know a key keep it. The first release wrote no version and drops unknown keys.
const (
	localVersion = 1
	// portVersion is the format while the node gets its VXLAN port from this file. A release that does not know the key
	// would use another port than the cluster, so it must refuse the file.
	portVersion = 2
)

// localVersion returns the format in which l has to be saved.
func (c *Config) localVersion(l *local) int {
	if c.VXLANPort == 0 && l.VXLANPort != 0 {
		return portVersion
	}
	return localVersion
}

// local is what a node stores of its membership, apart from its keys and its replica.
type local struct {
	Version     int            `json:"version"`
	ClusterID   string         `json:"cluster_id"`
	NodeID      string         `json:"node_id"`
	Name        string         `json:"name"`
	Addresses   []netip.Addr   `json:"addresses"` // when it became a member
	Choice      Choice         `json:"choice"`
	ControlPort uint16         `json:"control_port"`
	GossipPort  uint16         `json:"gossip_port"`
	Managers    []peer.Manager `json:"managers"`    // as last heard
	GossipKeys  [][]byte       `json:"gossip_keys"` // as last heard, the first one encrypts
	Joined      uint64         `json:"joined"`      // index of the state as of which this node is a member
	Machine     string         `json:"machine"`     // as machineID; "" = not known
	// VXLANPort is the cluster's port; 0 = the default one, or the configuration had it when the node became a member.
	VXLANPort uint16 `json:"vxlan_port,omitempty"`

	others map[string]json.RawMessage // keys of the file that this release does not know; never changed
}

// loadLocal returns nil if the node is in no cluster.
func loadLocal(file string) (*local, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read what this node knows of its cluster: %w", err)
	}
	l := new(local)
	err = json.Unmarshal(b, l)
	if err == nil {
		err = json.Unmarshal(b, &l.others)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is damaged: %w: restore it, or remove the data directory and join again", file, err)
	}
	if l.Version > portVersion {
		return nil, fmt.Errorf("%s is of a newer release, of version %d, and this one reads version %d: install the newer release again", file, l.Version, portVersion)
	}
	if l.ClusterID == "" || l.NodeID == "" || checkAddresses(l.Addresses) != nil {
		return nil, fmt.Errorf("%s lacks the cluster, the node or an address: restore it, or remove the data directory and join again", file)
	}
	return l, nil
}

func (l *local) save(file string) error {
	l.Version = max(l.Version, localVersion)
	b, err := json.Marshal(l)
	if err != nil {
		return err
	}
	all := maps.Clone(l.others)
	if err := json.Unmarshal(b, &all); err != nil { // which replaces those that this release knows
		return err
	}
	if b, err = json.MarshalIndent(all, "", "  "); err != nil {
		return err
	}
	return durable.Write(file, durable.Bytes(append(b, '\n')))
}

// localFile owns the local of a member, and its file.
type localFile struct {
	path  string
	mu    sync.Mutex
	local local
}

// get returns the present values. Their slices are shared and must not be modified.
func (f *localFile) get() local {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.local
}

// set changes values without saving them.
func (f *localFile) set(change func(*local)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.local)
}

func (f *localFile) save() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.local.save(f.path); err != nil {
		return fmt.Errorf("save the membership: %w", err)
	}
	return nil
}

// setKeys saves gossip keys and managers. It first calls use if the keys are new. After an error the values are as
// before, so the next call tries again.
func (f *localFile) setKeys(keys [][]byte, managers []peer.Manager, use func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.EqualFunc(keys, f.local.GossipKeys, slices.Equal) {
		if err := use(); err != nil {
			return fmt.Errorf("use the new keys of the gossip: %w", err)
		}
	} else if slices.Equal(managers, f.local.Managers) {
		return nil
	}
	next := f.local
	next.GossipKeys, next.Managers = keys, managers
	if err := next.save(f.path); err != nil {
		return fmt.Errorf("save the gossip keys: %w", err)
	}
	f.local = next
	return nil
}

package controlplane

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Default ports.
const (
	DefaultControlPort = 7789 // TCP
	DefaultGossipPort  = 7790 // TCP and UDP
	DefaultVXLANPort   = 4789 // UDP
)

// Config configures a Node.
type Config struct {
	Dir         string           // data directory; created with mode 0700 if missing
	Listen      netip.Addr       // the only local address on which to listen; zero = all
	ControlPort uint16           // TCP, for the API between nodes and Raft; 0 = DefaultControlPort
	GossipPort  uint16           // TCP and UDP; 0 = DefaultGossipPort
	VXLANPort   uint16           // UDP; 0 = the cluster's port if Options allow it, otherwise DefaultVXLANPort
	Timing      consensus.Timing // Raft timing; zero = defaults
	Log         *slog.Logger     // nil = slog.Default()

	// ForeignVNIs returns the VNIs that other programs use on a UDP port of this host. If there are any, new networks get
	// their VNI from a range far from the default one. nil = there are none.
	ForeignVNIs func(port uint16) []uint32

	// Admit returns an error if this manager must refuse a host that asks to join with these addresses. nil = it refuses none.
	// A node also asks it before it calls another at an address that the state lacks.
	Admit func(addresses []netip.Addr) error

	// LANs returns this host's addresses with their subnets, by interface. A node that has lost its managers looks for them on these
	// links, and a manager answers only there. nil = the node does neither.
	LANs func() map[string][]netip.Prefix

	// MinIndex returns the index below which the stored replica of a node is too old to use. The replica then stays empty until it
	// can have that index, or a leader confirms a lower one. nil = any index will do.
	MinIndex func(nodeID string) uint64
	// MinSum returns the sum that the replica had at that index, or 0. It lets the managers detect that they have lost changes which the
	// node knew. It may be nil.
	MinSum func(nodeID string) uint64
	// Forks recognises a stored replica of a history that the managers have left. The node treats it like one below MinIndex. Forks
	// learns the position of each replica that is saved. Up to AbandonedIndex, the node reads no other worker's journal. It may be nil.
	Forks interface {
		ReplicaSaved(index, sum uint64)
		AbandonedIndex() uint64
		IsAbandoned(nodeID string, index, sum uint64) bool
	}

	// RetiredTokens remembers the join tokens that were rotated, apart from the cluster's state. A manager refuses them even if an older
	// disk brings them back. It may be nil.
	RetiredTokens interface {
		Retire(secret []byte)
		IsRetired(secret []byte) bool
	}

	// Simulation is for tests in virtual time; nil = use the host's network.
	Simulation *Simulation

	rules uint32        // highest cluster version that this node advertises; 0 = state.RulesVersion, lower in tests
	rest  time.Duration // minimum time between gossip key rotation steps; 0 = keyRest, shorter in tests
}

func (c *Config) complete() error {
	if c.Dir == "" {
		return errors.New("control plane: no directory is given: give one for keys and state")
	}
	c.ControlPort = cmp.Or(c.ControlPort, DefaultControlPort)
	c.GossipPort = cmp.Or(c.GossipPort, DefaultGossipPort)
	if c.ControlPort == c.GossipPort {
		return fmt.Errorf("control plane: the control port and the gossip port are both %d: both use TCP, choose two", c.ControlPort)
	}
	if c.GossipPort == cmp.Or(c.VXLANPort, DefaultVXLANPort) {
		return fmt.Errorf("control plane: the gossip port and the VXLAN port are both %d: both use UDP, choose two", c.GossipPort)
	}
	c.Log = cmp.Or(c.Log, slog.Default())
	c.rest = cmp.Or(c.rest, keyRest)
	if c.Simulation != nil {
		c.rules = cmp.Or(c.rules, c.Simulation.Rules)
	}
	c.rules = cmp.Or(c.rules, state.RulesVersion)
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return fmt.Errorf("control plane: make the data directory: %w", err)
	}
	return nil
}

// writable returns an error if the data directory cannot be written.
func (c *Config) writable() error {
	f, err := os.CreateTemp(c.Dir, "writable.*")
	if err != nil {
		return fmt.Errorf("the data directory %s cannot be written: %w: make it writable, or set data_dir to another one",
			c.Dir, errors.Unwrap(err))
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// Files and directories in Config.Dir.
func (c *Config) identityDir() string { return filepath.Join(c.Dir, "identity") }
func (c *Config) raftDir() string     { return filepath.Join(c.Dir, "raft") }
func (c *Config) localFile() string   { return filepath.Join(c.Dir, "node.json") }
func (c *Config) replicaFile() string { return filepath.Join(c.Dir, "copy.pb") }

// restorePattern names the temporary file in which releases before 0.6.0 hold a backup during a restore.
const restorePattern = "restore.*"

// removeTempFiles removes temporary files that a crash left.
func (c *Config) removeTempFiles() error {
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
		return fmt.Errorf("control plane: look for unfinished files: %w", err)
	}
	for _, e := range entries {
		for _, pattern := range []string{restorePattern, filepath.Base(c.localFile()) + ".*", filepath.Base(c.replicaFile()) + ".*"} {
			if !strings.HasPrefix(e.Name(), strings.TrimSuffix(pattern, "*")) {
				continue
			}
			if err := os.Remove(filepath.Join(c.Dir, e.Name())); err != nil {
				return fmt.Errorf("control plane: remove an unfinished file: %w", err)
			}
		}
	}
	return nil
}

// checkAddresses checks candidate underlay addresses.
func checkAddresses(addresses []netip.Addr) error {
	if len(addresses) == 0 {
		return errors.New("no address is given at which the other nodes reach this one")
	}
	for i, a := range addresses {
		unicast := a.IsValid() && !a.IsUnspecified() && !a.IsMulticast()
		switch {
		case !unicast || a.Zone() != "" || a.Is4In6():
			return fmt.Errorf("other nodes cannot reach %v: give a unicast address of this host", a)
		case slices.Contains(addresses[:i], a):
			return fmt.Errorf("%v is listed twice", a)
		}
	}
	return nil
}

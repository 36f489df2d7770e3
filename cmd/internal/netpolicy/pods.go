package netpolicy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
)

// PodFile returns the path of the file with the policy.World of Kubernetes, given that of the daemon's socket. Like the pods, the file
// outlasts both programs but not a reboot. A new format needs a new name.
func PodFile(socket string) string { return filepath.Join(filepath.Dir(socket), "pod-policy-1.json") }

// WritePods replaces the file.
func WritePods(file string, w *policy.World) error {
	b, err := json.Marshal(w)
	if err == nil {
		err = os.WriteFile(file+".new", b, 0o600)
	}
	if err == nil {
		err = os.Rename(file+".new", file)
	}
	if err != nil {
		return fmt.Errorf("passing the NetworkPolicies to the daemon: %w", err)
	}
	return nil
}

// ReadPods returns nil if there is no file.
func ReadPods(file string) (*policy.World, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	w := new(policy.World)
	if err == nil {
		err = json.Unmarshal(b, w)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the NetworkPolicies from %s: %w", file, err)
	}
	return w, nil
}

var podsCheck = &health.Check{
	Level: slog.LevelWarn, Message: "cannot update the rules of NetworkPolicies; will retry", Resolved: "updated the rules of NetworkPolicies",
	Name: "policy_rules", Loss: true,
	Effect: "the former rules stay in force, and new pods do not start",
	Remedy: "load the kernel modules nf_tables and nft_ct, and restart this node's overlayd pod",
}

// Pods is the daemon's side of the file.
type Pods struct {
	File   string
	Rules  *ruleset.Applier // nil: the daemon leaves the host's network alone
	Health *health.Tracker

	mu    sync.Mutex
	world *policy.World
}

// Reload makes the kernel enforce the file. Without one, the rules of an earlier process stay.
func (p *Pods) Reload() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	w, err := ReadPods(p.File)
	if w != nil && p.Rules != nil {
		if err = p.Rules.SetPods(policy.Compile(w), policy.Released(p.world, w)); err == nil {
			p.world = w
		}
	}
	p.Health.Set(podsCheck, "", err)
	return err
}

// World returns what is in force, or nil. The caller must not modify it.
func (p *Pods) World() *policy.World {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.world
}

package main

import (
	"cmp"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/protection"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

// unknownNode stands for the ID of a node that has only its replica left.
const unknownNode = "unknown"

// identityDir is where the control plane keeps the node's key and certificate.
func identityDir(dataDir string) string { return filepath.Join(dataDir, "identity") }

// hasLeft reports whether a host has no trace of a membership. Leaving a cluster deletes these files and the kernel's routes and rules. A
// data directory that is lost or not mounted does not. The record of protections alone is no such trace, because an earlier release
// leaves it behind. A kernel that cannot be read may have a trace.
func hasLeft(cfg *config.Config) bool {
	dir := cfg.DataDir
	for _, path := range []string{filepath.Join(dir, "node.json"), filepath.Join(dir, "copy.pb"), identityDir(dir)} {
		if _, err := os.Lstat(path); !os.IsNotExist(err) {
			return false
		}
	}
	encrypted, err := ruleset.EncryptedSubnets()
	if err != nil || len(encrypted) > 0 {
		return false
	}
	keeper, err := readRecord(cfg, nil)
	if err != nil {
		return false
	}
	restrictsPorts := len(keeper.Record().Mesh.Services) > 0
	if !restrictsPorts {
		return true
	}
	written, err := ruleset.HasServices()
	return err == nil && !written
}

// readRecord returns a Keeper that writes nothing. log may be nil.
func readRecord(cfg *config.Config, log *slog.Logger) (*protection.Keeper, error) {
	host, err := endpoint.ThisHost()
	if err != nil {
		return nil, err
	}
	return protection.Open(protection.Config{
		DataDir: cfg.DataDir, Runtime: runtimePrefix(cfg), Boot: host.Boot, ReadOnly: true, Log: log,
	}), nil
}

// savedProtections returns what the files of a host say about its protections, for a process that has no membership. The Keeper writes
// nothing. It is an error if the replica is damaged and no record stands in for it.
func savedProtections(cfg *config.Config, log *slog.Logger) (*protection.Keeper, error) {
	if cfg.DataDir == "" || hasLeft(cfg) {
		return protection.Open(protection.Config{}), nil
	}
	keeper, err := readRecord(cfg, log)
	if err != nil {
		return nil, err
	}
	self := cmp.Or(keeper.Record().Node, unknownNode)
	if own, err := identity.Load(identityDir(cfg.DataDir)); err == nil {
		self = own.NodeID()
	}
	replica, err := controlplane.ReadCopy(cfg.DataDir)
	keeper.AdmitReplica(self, replica)
	if err != nil && keeper.Record().Index == 0 {
		return nil, err
	}
	if err != nil {
		log.Warn("cannot read the replica; using the record of protections", "error", err)
	}
	return keeper, nil
}

// recollect tells a restore which nodes this host knows to be removed, and which protections it holds against the managers' state.
func recollect(k *protection.Keeper) (removed, held []string) {
	for _, f := range k.Findings() {
		isHold := cause.HasCheck(f, cause.ClusterPolicyHeld, cause.ClusterProtectionHeld)
		if isHold && f.Cause != string(cause.ClusterProtectionHeldNode) { // a restore does not end that one
			held = append(held, f.Problem)
		}
	}
	return slices.Collect(maps.Keys(k.Record().Removed)), held
}

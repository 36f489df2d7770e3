package main

import (
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/agent/protection"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A host without a membership has left, unless the kernel still restricts the ports that its record has.
func TestRestrictedPortsAreATraceOfAMembership(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	cfg := &config.Config{DataDir: t.TempDir(), Socket: filepath.Join(t.TempDir(), "overlayd.sock")}
	record := protection.Record{Version: 1, Node: "a"}
	record.Index = 7
	record.Mesh = protection.Mesh{VNI: 4096, Gateway: true, Services: []protection.MeshService{
		{ID: "web", Ports: []protection.MeshPort{{Protocol: 6, Published: 80, Target: 80}}, Prefixes: []string{"192.0.2.1/32"}},
	}}
	content, err := json.Marshal(record)
	linktest.Must(t, err, os.WriteFile(filepath.Join(cfg.DataDir, "protections.json"), content, 0o600))
	if !hasLeft(cfg) {
		t.Error("a record that an earlier release has left behind counts as a membership")
	}

	applier := ruleset.New(slog.New(slog.DiscardHandler))
	linktest.Must(t, closePorts(applier, record.Mesh), applier.Close())
	if hasLeft(cfg) {
		t.Error("a host with restricted ports counts as having left")
	}
}

package swarm

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/durable"
)

// The record is in the labels of a Swarm config, because only labels can be updated. The labels are a stored format. A new format
// needs a new prefix.
const (
	followLabel = "overlayd.v1.follow"
	memberLabel = "overlayd.v1.member." // followed by the member's ID
	configText  = "overlayd keeps its list of nodes in the labels of this config. See `overlayctl docker follow --help`.\n"
)

// proof is the evidence for a match. The values are stored.
type proof int

const (
	// guessed means that the addresses agree, or that the member claims to be a Swarm manager.
	guessed proof = iota
	// claimed means that the member gave the node's ID while that was a worker. The Swarm tells workers only the IDs of managers.
	claimed
	// proven means that the member wrote the match into the Swarm itself, which only a Swarm manager can do.
	proven
)

// match says on which Swarm node a member runs.
type match struct {
	Node    string     `json:"node"` // ID; "" = another member has taken the node
	Proof   proof      `json:"proof"`
	Address netip.Addr `json:"address,omitzero"` // the last one that both had; invalid = the member uses another network
}

// record is what a Swarm stores for one cluster. The JSON keys are the format of the copy on disk.
type record struct {
	Cluster string           `json:"cluster"`
	Swarm   string           `json:"swarm"` // "" = this host has not managed one yet
	Follow  bool             `json:"follow"`
	Matches map[string]match `json:"matches"` // by member ID

	config config // from which it was read; no ID = the Swarm has none
}

// config is a Swarm config in the engine's API.
type config struct {
	ID      string
	Version struct{ Index uint64 }
	Spec    struct {
		Name   string
		Labels map[string]string
		Data   []byte
	}
}

// decode skips the labels that it cannot read. Their members are matched again.
func (r *record) decode(labels map[string]string) {
	r.Follow, r.Matches = labels[followLabel] == "true", map[string]match{}
	for key, value := range labels {
		var m match
		if id, ok := strings.CutPrefix(key, memberLabel); ok && json.Unmarshal([]byte(value), &m) == nil {
			r.Matches[id] = m
		}
	}
}

// labels keeps those of other programs.
func (r *record) labels() map[string]string {
	labels := map[string]string{}
	for key, value := range r.config.Spec.Labels {
		if !strings.HasPrefix(key, memberLabel) {
			labels[key] = value
		}
	}
	labels[followLabel] = strconv.FormatBool(r.Follow)
	for id, m := range r.Matches {
		value, _ := json.Marshal(m) // it has nothing that can fail
		labels[memberLabel+id] = string(value)
	}
	return labels
}

// changed reports whether the record differs from what the Swarm has.
func (r *record) changed() bool { return !maps.Equal(r.labels(), r.config.Spec.Labels) }

// store reads and writes records. It keeps a copy on disk, because scripts prune unused configs, and because a demoted host cannot
// read any.
type store struct {
	engine dockerapi.Client
	file   string
}

func configName(cluster string) string { return "overlayd-" + cluster }

// read returns the Swarm's record, or else the copy. It returns nil if the operator has not chosen yet.
func (s store) read(ctx context.Context, cluster, swarm string) (*record, error) {
	r := &record{Cluster: cluster, Swarm: swarm}
	switch err := s.engine.Get(ctx, "/configs/"+configName(cluster), &r.config); {
	case err == nil:
		r.decode(r.config.Spec.Labels)
	case !dockerapi.IsNotFound(err):
		return nil, fmt.Errorf("read the Swarm config %s: %w", configName(cluster), err)
	default:
		r = s.load(cluster)
		if r != nil && r.Swarm != swarm { // the former Swarm may still run with these members
			r.Swarm, r.Matches = swarm, map[string]match{}
		}
	}
	return r, nil
}

// write fails if another host has changed the record, or if the Swarm has no quorum. Read the record again before the next write.
func (s store) write(ctx context.Context, r *record) error {
	spec, path := r.config.Spec, fmt.Sprintf("/configs/%s/update?version=%d", r.config.ID, r.config.Version.Index)
	spec.Labels = r.labels()
	if r.config.ID == "" {
		spec.Name, spec.Data, path = configName(r.Cluster), []byte(configText), "/configs/create"
	}
	if err := s.engine.Do(ctx, http.MethodPost, path, spec, nil); err != nil {
		return fmt.Errorf("write the Swarm config %s: %w", spec.Name, err)
	}
	return nil
}

// load returns the copy, or nil if there is no usable one for the cluster.
func (s store) load(cluster string) *record {
	var r record
	if b, err := os.ReadFile(s.file); err != nil || json.Unmarshal(b, &r) != nil || r.Cluster != cluster || r.Matches == nil {
		return nil
	}
	return &r
}

// save updates the copy.
func (s store) save(r *record) error {
	if old := s.load(r.Cluster); old != nil && old.Swarm == r.Swarm && old.Follow == r.Follow && maps.Equal(old.Matches, r.Matches) {
		return nil
	}
	b, _ := json.Marshal(r) // it has nothing that can fail
	return durable.Write(s.file, durable.Bytes(b))
}

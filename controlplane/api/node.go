package api

import (
	"context"
	"errors"
	"runtime/debug"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/version"
)

// ErrNoNetwork is returned by Tables.FDB for an unknown network.
var ErrNoNetwork = errors.New("no such network")

// Overview reports a node's status, networks and peers. Each result is a snapshot that the caller owns.
type Overview interface {
	Status() *overlaydv1.NodeStatus
	Networks() []*overlaydv1.Network
	Peers() []*overlaydv1.Peer
	// Paths returns the paths to the peers, sorted by peer address.
	Paths() []*overlaydv1.Path
	Probes() *overlaydv1.Probes
}

// Tables gives access to a node's forwarding tables.
type Tables interface {
	// FDB returns up to limit entries of a network with a MAC address above after, sorted by MAC address. The zero
	// address starts at the beginning. For an unknown network the error matches ErrNoNetwork.
	FDB(network string, after addr.MAC, limit int) ([]*overlaydv1.FDBEntry, error)
}

// DropLog reports counts and samples of dropped frames.
type DropLog interface {
	// Drops returns the rows with a count above zero, without their LastSample.
	Drops() []*overlaydv1.Drop
	// Samples returns the buffered samples with a Seq above after, oldest first.
	Samples(after uint64) []*overlaydv1.DropSample
}

// ClusterDropLog is implemented by a Node that can ask the other nodes of its cluster for their drops.
type ClusterDropLog interface {
	// ClusterDrops answers a ListDropsRequest with cluster set. network may be "".
	ClusterDrops(ctx context.Context, network string) (*overlaydv1.ListDropsResponse, error)
}

// Node is the backend of a Server. It must be safe for concurrent use.
type Node interface {
	Overview
	Tables
	DropLog
}

// BuildVersion returns overlayd's version number, and the commit and Go version from the binary's build information. In a program
// of another module, it returns the version of that module.
func BuildVersion() *overlaydv1.Version {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return &overlaydv1.Version{Version: "(unknown)"}
	}
	number, revision := version.Of(info)
	return &overlaydv1.Version{Version: number, Revision: revision, GoVersion: info.GoVersion}
}

// VersionLine formats a version on one line, without a newline.
func VersionLine(v *overlaydv1.Version) string {
	line := v.GetVersion()
	if v.GetRevision() != "" {
		line += " revision " + v.GetRevision()
	}
	if v.GetGoVersion() != "" {
		line += " " + v.GetGoVersion()
	}
	return line
}

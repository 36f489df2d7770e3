package dockerapi

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// UpdateService replaces the spec of a service that still has the given version. The service keeps its registry credentials.
func (e Client) UpdateService(ctx context.Context, id string, version uint64, spec any) error {
	return e.Do(ctx, http.MethodPost, fmt.Sprintf("/services/%s/update?version=%d", url.PathEscape(id), version), spec, nil)
}

// UpdateNode writes the spec of a node that still has the version of n.
func (e Client) UpdateNode(ctx context.Context, n *Node) error {
	return e.Do(ctx, http.MethodPost, fmt.Sprintf("/nodes/%s/update?version=%d", url.PathEscape(n.ID), n.Version.Index), n.Spec, nil)
}

// IsOutOfSequence reports whether an update failed because the object has a newer version. The engine has no status for that.
func IsOutOfSequence(err error) bool {
	return err != nil && strings.Contains(err.Error(), "update out of sequence")
}

// Endpoint holds the settings of a container on one network.
type Endpoint struct {
	Aliases    []string          `json:",omitempty"`
	DriverOpts map[string]string `json:",omitempty"`
	IPAMConfig *FixedAddress     `json:",omitempty"`
	GwPriority int               `json:",omitempty"`
}

// FixedAddress is the address that the user has chosen for an Endpoint.
type FixedAddress struct {
	IPv4Address string `json:",omitempty"`
}

// Connect attaches a container of this engine to a network.
func (e Client) Connect(ctx context.Context, network, container string, settings Endpoint) error {
	body := map[string]any{"Container": container, "EndpointConfig": settings}
	return e.Do(ctx, http.MethodPost, "/networks/"+url.PathEscape(network)+"/connect", body, nil)
}

// Disconnect detaches a container of this engine from a network.
func (e Client) Disconnect(ctx context.Context, network, container string) error {
	return e.Do(ctx, http.MethodPost, "/networks/"+url.PathEscape(network)+"/disconnect", map[string]any{"Container": container}, nil)
}

package dockerapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// ScopeSwarm is the Scope of a Swarm network.
const ScopeSwarm = "swarm"

// Network holds the relevant fields of a Docker network.
type Network struct {
	ID         string `json:"Id,omitempty"`
	Name       string
	Driver     string `json:",omitempty"`
	Scope      string `json:",omitempty"`
	Attachable bool   `json:",omitempty"`
	Internal   bool   `json:",omitempty"` // its containers get no interface on Docker's own bridge
	Ingress    bool   `json:",omitempty"` // it carries Docker's routing mesh
	EnableIPv4 *bool  `json:",omitempty"` // nil = yes, which is all that engines before 28 know
	EnableIPv6 bool
	IPAM       *IPAM             `json:",omitempty"`
	Options    map[string]string `json:",omitempty"`
	Labels     map[string]string `json:",omitempty"`
	// A ConfigOnly network holds settings for the networks that name it in ConfigFrom.
	ConfigOnly bool        `json:",omitempty"`
	ConfigFrom *ConfigFrom `json:",omitempty"`
}

// ConfigFrom names the network that has the settings of another.
type ConfigFrom struct{ Network string }

// Settings returns the name of the config-only network of n, or "".
func (n *Network) Settings() string { return cmp.Or(n.ConfigFrom, new(ConfigFrom)).Network }

// ModeOption is the driver option that makes one of overlayd's networks behave like a bridge.
const ModeOption = "overlayd.mode"

// EncryptedOption is the driver option that turns encryption on, whatever its value.
const EncryptedOption = "encrypted"

// Encrypted reports whether an overlay network has EncryptedOption.
func (n *Network) Encrypted() bool {
	_, has := n.Options[EncryptedOption]
	return has
}

// EncryptsIngress reports whether a Swarm with these networks encrypts its routing mesh.
func EncryptsIngress(all []Network) bool {
	return slices.ContainsFunc(all, func(n Network) bool { return n.Ingress && n.Encrypted() })
}

// IPAM is a network's IPAM driver and address pools.
type IPAM struct {
	Driver string
	Config []Subnet
}

// Subnet is an address pool.
type Subnet struct {
	Subnet  string
	Gateway string `json:",omitempty"`
	IPRange string `json:",omitempty"`
}

// Networks lists all networks. A manager also lists those of its Swarm.
func (e Client) Networks(ctx context.Context) ([]Network, error) {
	var out []Network
	err := e.Do(ctx, http.MethodGet, "/networks", nil, &out)
	return out, err
}

// CreateNetwork fails if the name is taken.
func (e Client) CreateNetwork(ctx context.Context, n Network) error {
	if n.EnableIPv4 != nil && !*n.EnableIPv4 { // an older engine ignores the field, and asks for an IPv4 subnet
		v, err := e.version(ctx)
		if err != nil {
			return err
		}
		if v.major == 1 && v.minor < minorWithoutIPv4 {
			return errors.New("a network without IPv4 needs Docker 28 or later: " +
				"upgrade the engine, or use a network that has an IPv4 subnet too")
		}
	}
	return e.Do(ctx, http.MethodPost, "/networks/create", struct {
		Network
		CheckDuplicate bool
	}{n, true}, nil)
}

// RemoveNetwork fails while containers run on the network.
func (e Client) RemoveNetwork(ctx context.Context, id string) error {
	return e.Do(ctx, http.MethodDelete, "/networks/"+url.PathEscape(id), nil, nil)
}

// SetSubnets makes an IPAM driver assign the addresses of a network.
func (n *Network) SetSubnets(driver string, subnets []netip.Prefix) {
	n.IPAM = &IPAM{Driver: driver}
	has4 := false
	for _, s := range subnets {
		n.IPAM.Config = append(n.IPAM.Config, Subnet{Subnet: s.String()})
		n.EnableIPv6, has4 = n.EnableIPv6 || s.Addr().Is6(), has4 || s.Addr().Is4()
	}
	if !has4 {
		n.EnableIPv4 = &has4
	}
}

// Subnets returns the subnets of a network.
func (n *Network) Subnets() (out []netip.Prefix) {
	for _, c := range cmp.Or(n.IPAM, new(IPAM)).Config {
		if p, err := netip.ParsePrefix(c.Subnet); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

// GatewayBridge is the network by which containers on overlay networks reach the outside, and the usual name of its device.
const GatewayBridge = "docker_gwbridge"

// AvoidLabel is the label of GatewayBridge that lists, with commas, the subnets which that bridge has or may get on other hosts. The
// daemon keeps the engine from picking them.
const AvoidLabel = "overlayd.avoid"

// BridgeOption is the option that names the device of a bridge network.
const BridgeOption = "com.docker.network.bridge.name"

// Bridge returns the device of a bridge network.
func (n *Network) Bridge() string {
	return cmp.Or(n.Options[BridgeOption], "br-"+n.ID[:min(12, len(n.ID))])
}

// Users returns the names of the containers that are configured for a network, stopped ones too. These refer to its ID, so they
// cannot start once it is removed, even if another network gets its name.
func (e Client) Users(ctx context.Context, n *Network) (names []string, err error) {
	var all []struct{ Names []string }
	err = e.Get(ctx, "/containers/json?all=1&"+filter("network", n.Name, n.ID), &all)
	for _, c := range all {
		if len(c.Names) > 0 {
			names = append(names, strings.TrimPrefix(c.Names[0], "/"))
		}
	}
	return names, err
}

// AddressPools returns the ranges in the engine's default-address-pools, which are empty unless configured. It is as expensive as Swarm.
func (e Client) AddressPools(ctx context.Context) (pools []netip.Prefix, err error) {
	var info struct{ DefaultAddressPools []struct{ Base string } }
	err = e.Get(ctx, "/info", &info)
	for _, pool := range info.DefaultAddressPools {
		if base, err := netip.ParsePrefix(pool.Base); err == nil {
			pools = append(pools, base.Masked())
		}
	}
	return pools, err
}

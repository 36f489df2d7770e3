package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"

	settings "github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Podman 4.5 and later call plugins with the netavark protocol: the command is an argument, and the data is JSON. This
// file implements the netavark driver "overlayd".

// netavarkVersion is the version of the protocol.
const netavarkVersion = "1.0.0"

// Options of `podman network create -o`.
const (
	optionNetwork = "network" // the cluster network, if its name differs from the Podman network's
	optionSocket  = "socket"  // the daemon's API socket
)

// podmanNetwork holds the relevant fields of a Podman network.
type podmanNetwork struct {
	Name     string            `json:"name"`
	Options  map[string]string `json:"options"`
	Subnets  []json.RawMessage `json:"subnets"`
	Routes   []json.RawMessage `json:"routes"`
	Servers  []string          `json:"network_dns_servers"`
	Internal bool              `json:"internal"`
	IPv6     bool              `json:"ipv6_enabled"`
}

// podmanContainer is the input of setup and teardown.
type podmanContainer struct {
	ID    string `json:"container_id"`
	Name  string `json:"container_name"`
	Ports []struct {
		ContainerPort uint16 `json:"container_port"`
		HostIP        string `json:"host_ip"`
		HostPort      uint16 `json:"host_port"`
		Protocol      string `json:"protocol"` // comma-separated
		Range         uint16 `json:"range"`    // number of consecutive ports; 0 means 1
	} `json:"port_mappings"`
	Network podmanNetwork `json:"network"`
	Options struct {
		Aliases   []string `json:"aliases"`
		Interface string   `json:"interface_name"`
		IPs       []string `json:"static_ips"`
		MAC       string   `json:"static_mac"`
	} `json:"network_options"`
}

// podmanStatus is the output of setup.
type podmanStatus struct {
	Search     []string                   `json:"dns_search_domains"`
	Servers    []string                   `json:"dns_server_ips"`
	Interfaces map[string]podmanInterface `json:"interfaces"`
}

type podmanInterface struct {
	MAC     string          `json:"mac_address"`
	Subnets []podmanAddress `json:"subnets"`
}

type podmanAddress struct {
	Address string `json:"ipnet"`
	Gateway string `json:"gateway,omitempty"`
}

// netavark runs one command. On failure it writes the error to out for Podman to display.
func netavark(args []string, in io.Reader, out io.Writer) error {
	answer, err := netavarkAnswer(args, in)
	if err != nil {
		answer = map[string]string{"error": oneLine(err)}
	}
	if answer == nil {
		return err
	}
	return errors.Join(err, json.NewEncoder(out).Encode(answer))
}

func netavarkAnswer(args []string, in io.Reader) (any, error) {
	switch {
	case len(args) == 1 && args[0] == "info":
		return map[string]string{"version": api.BuildVersion().Version, "api_version": netavarkVersion}, nil
	case len(args) == 1 && args[0] == "create":
		return createNetwork(in)
	case len(args) == 2 && args[0] == "setup":
		return setup(args[1], in)
	case len(args) == 2 && args[0] == "teardown":
		s, _, err := openPodman(in)
		if err != nil {
			return nil, err
		}
		defer s.client.Close()
		return nil, s.disconnect()
	}
	return nil, fmt.Errorf("overlayd-cni does not know the command %q: container runtimes call it, not people", strings.Join(args, " "))
}

// oneLine formats an error for Podman.
func oneLine(err error) string {
	if e, ok := errors.AsType[*types.Error](err); ok && e.Details != "" {
		return e.Msg + ": " + e.Details
	}
	return err.Error()
}

// createNetwork maps a Podman network to a cluster network. The cluster allocates all addresses.
func createNetwork(in io.Reader) (any, error) {
	b, err := io.ReadAll(in)
	var n podmanNetwork
	all := map[string]any{}
	if err == nil {
		err = errors.Join(json.Unmarshal(b, &n), json.Unmarshal(b, &all))
	}
	if err != nil {
		return nil, fmt.Errorf("read Podman's network definition: %w", err)
	}
	if len(n.Subnets) > 0 {
		return nil, errors.New("the cluster chooses the addresses, for all hosts: leave out --subnet, --gateway and --ip-range")
	}
	for name := range n.Options {
		if name != optionNetwork && name != optionSocket {
			return nil, fmt.Errorf("there is no option %q: use %s or %s", name, optionNetwork, optionSocket)
		}
	}
	if len(n.Routes)+len(n.Servers) > 0 {
		return nil, errors.New("overlayd sets the routes and the DNS server of its networks: leave out --route and --dns")
	}
	s := n.session()
	defer s.client.Close()
	cluster, err := n.lookUp(s)
	if err != nil {
		return nil, err
	}
	if n.IPv6 && !slices.ContainsFunc(cluster.GetSubnets(), func(s string) bool { return strings.Contains(s, ":") }) {
		return nil, fmt.Errorf("network %s of the cluster has no IPv6 subnet: leave out --ipv6, or create a network that has one",
			s.Network)
	}
	all["ipam_options"], all["dns_enabled"] = map[string]string{"driver": "none"}, false
	return all, nil
}

// lookUp returns the cluster's network. It fails if Podman's network is internal and that one is not: egress is a setting of the
// whole network, on all hosts.
func (n podmanNetwork) lookUp(s *session) (*overlaydv1.ClusterNetwork, error) {
	res, err := whenStarted(s.client.GetNetwork, &overlaydv1.GetNetworkRequest{Network: s.Network})
	if err != nil {
		return nil, failed("look up network "+s.Network+" of overlayd", err)
	}
	if n.Internal && res.GetNetwork().GetWayOut() {
		return nil, fmt.Errorf("network %s is internal in Podman, but network %[2]s of the cluster is not: "+
			"run `overlayctl network update %[2]s --internal`, or create the Podman network without --internal", n.Name, s.Network)
	}
	return res.GetNetwork(), nil
}

func (n podmanNetwork) session() *session {
	c := &config{Network: cmp.Or(n.Options[optionNetwork], n.Name), Socket: cmp.Or(n.Options[optionSocket], settings.DefaultSocket)}
	c.Name = n.Name
	return &session{config: c, args: new(arguments), client: api.NewClient(c.Socket)}
}

func openPodman(in io.Reader) (*session, *podmanContainer, error) {
	c := new(podmanContainer)
	if err := json.NewDecoder(in).Decode(c); err != nil {
		return nil, nil, fmt.Errorf("read Podman's container description: %w", err)
	}
	s := c.Network.session()
	s.end = attachmentEnd(c.Network.Name, c.ID, c.Options.Interface)
	s.args.K8S_POD_NAME = types.UnmarshallableString(c.Name)
	s.Runtime.IPs, s.Runtime.MAC = c.Options.IPs, c.Options.MAC
	s.Runtime.aliases = aliasesOf(append([]string{c.Name}, c.Options.Aliases...))
	return s, c, nil
}

// published returns the container's port mappings in the daemon's syntax.
func (c *podmanContainer) published() (out []string, err error) {
	for _, p := range c.Ports {
		for i := range max(1, p.Range) {
			for protocol := range strings.SplitSeq(p.Protocol, ",") {
				text, err := published(p.HostIP, p.HostPort+i, p.ContainerPort+i, protocol)
				if err != nil {
					return nil, err
				}
				out = append(out, text)
			}
		}
	}
	return out, nil
}

// setup connects a container.
func setup(netns string, in io.Reader) (any, error) {
	s, c, err := openPodman(in)
	if err != nil {
		return nil, err
	}
	defer s.client.Close()
	s.Runtime.publish, err = c.published()
	if err != nil {
		return nil, err
	}
	if c.Network.Internal { // the cluster's network may have changed since create
		if _, err := c.Network.lookUp(s); err != nil {
			return nil, err
		}
	}
	got, err := s.connect(&skel.CmdArgs{ContainerID: c.ID, Netns: netns, IfName: c.Options.Interface})
	if err != nil {
		return nil, err
	}
	i := podmanInterface{MAC: got.Interfaces[0].Mac, Subnets: []podmanAddress{}}
	for _, ip := range got.IPs {
		a := podmanAddress{Address: ip.Address.String()}
		if ip.Gateway != nil {
			a.Gateway = ip.Gateway.String()
		}
		i.Subnets = append(i.Subnets, a)
	}
	return podmanStatus{
		Search:     []string{},
		Servers:    append([]string{}, got.DNS.Nameservers...),
		Interfaces: map[string]podmanInterface{got.Interfaces[0].Name: i},
	}, nil
}

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"

	settings "github.com/overlayd/overlayd/cmd/overlayd/config"
)

// config is this plugin's part of a CNI network configuration.
type config struct {
	types.PluginConf
	Network string `json:"network"` // name or ID of the cluster network
	Socket  string `json:"socket"`  // the daemon's API socket
	// Anti-spoofing exceptions, as in AddEndpointRequest.
	AllowAddresses []string `json:"allowAddresses"`
	Router         bool     `json:"router"`
	Runtime        struct {
		IPs []string `json:"ips"` // with or without prefix
		MAC string   `json:"mac"`
		// Ports to publish. Runtimes send a host port of 0 for an unpublished port.
		Ports []struct {
			HostPort      uint16 `json:"hostPort"`
			ContainerPort uint16 `json:"containerPort"`
			Protocol      string `json:"protocol"`
			HostIP        string `json:"hostIP"`
		} `json:"portMappings"`
		// A list of names. Podman sends a map from network configuration name to such a list.
		Aliases json.RawMessage `json:"aliases"`
		publish []string        // Ports in the daemon's syntax
		aliases []string        // the valid names in Aliases
	} `json:"runtimeConfig"`
}

// arguments holds CNI_ARGS: the container's name, and values that older runtimes pass instead of runtimeConfig.
type arguments struct {
	types.CommonArgs
	IP           types.UnmarshallableString
	MAC          types.UnmarshallableString
	K8S_POD_NAME types.UnmarshallableString // Podman passes the container name here
}

func readConfig(a *skel.CmdArgs) (*config, *arguments, error) {
	c, args := new(config), new(arguments)
	if err := decode(a.StdinData, c); err != nil {
		return nil, nil, err
	}
	if c.Network == "" {
		return nil, nil, types.NewError(types.ErrInvalidNetworkConfig,
			fmt.Sprintf("the network configuration %q names no network of the cluster", c.Name),
			`add "network": "NAME", as overlayctl network ls lists it`)
	}
	c.Socket = cmp.Or(c.Socket, settings.DefaultSocket)
	if a.Args != "" {
		// Runtimes add variables of their own.
		if err := types.LoadArgs(a.Args+";IgnoreUnknown=true", args); err != nil {
			return nil, nil, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_ARGS cannot be read", err.Error())
		}
	}
	if len(c.Runtime.IPs) == 0 && args.IP != "" {
		c.Runtime.IPs = strings.Split(string(args.IP), ",")
	}
	c.Runtime.MAC = cmp.Or(c.Runtime.MAC, string(args.MAC))
	for i, s := range c.Runtime.IPs {
		ip, _, _ := strings.Cut(strings.TrimSpace(s), "/")
		if _, err := netip.ParseAddr(ip); err != nil {
			return nil, nil, types.NewError(types.ErrInvalidNetworkConfig, fmt.Sprintf("%q is not an IP address", s),
				"write it as 10.42.0.5")
		}
		c.Runtime.IPs[i] = ip
	}
	if err := c.readAliases(string(args.K8S_POD_NAME)); err != nil {
		return nil, nil, err
	}
	for _, p := range c.Runtime.Ports {
		if p.HostPort == 0 {
			continue
		}
		text, err := published(p.HostIP, p.HostPort, p.ContainerPort, p.Protocol)
		if err != nil {
			return nil, nil, err
		}
		c.Runtime.publish = append(c.Runtime.publish, text)
	}
	return c, args, nil
}

// readAliases collects the container's DNS names, starting with own. It skips invalid names.
func (c *config) readAliases(own string) error {
	all := []string{own}
	if len(c.Runtime.Aliases) > 0 {
		var list []string
		by := map[string][]string{}
		if json.Unmarshal(c.Runtime.Aliases, &list) != nil {
			if err := json.Unmarshal(c.Runtime.Aliases, &by); err != nil {
				return types.NewError(types.ErrDecodingFailure, "the aliases of the container cannot be read",
					"runtimeConfig.aliases takes a list of strings, or such lists by the name of the network")
			}
		}
		all = slices.Concat(all, list, by[c.Name])
	}
	c.Runtime.aliases = aliasesOf(all)
	return nil
}

// aliasesOf returns the valid aliases in list, without duplicates.
func aliasesOf(list []string) (out []string) {
	for _, s := range list {
		s = strings.ToLower(s)
		if len(s) <= maxName && alias.MatchString(s) && !slices.Contains(out, s) && len(out) < maxAliases {
			out = append(out, s)
		}
	}
	return out
}

// published formats a port mapping in the daemon's syntax. 0.0.0.0 and :: select one address family; no address selects
// both.
func published(address string, port, to uint16, protocol string) (string, error) {
	text := fmt.Sprintf("%d:%d", port, to)
	if ip, err := netip.ParseAddr(address); err == nil {
		text = netip.AddrPortFrom(ip.Unmap(), port).String() + ":" + fmt.Sprint(to)
	} else if address != "" {
		return "", types.NewError(types.ErrInvalidNetworkConfig,
			fmt.Sprintf("%q, for port %d, is not an IP address of this host", address, port),
			"write it as 192.0.2.1, or leave it out")
	}
	switch strings.ToLower(protocol) {
	case "", "tcp":
		return text, nil
	case "udp":
		return text + "/udp", nil
	}
	return "", types.NewError(types.ErrUnsupportedField, fmt.Sprintf("port %d cannot be published for %s", port, protocol),
		"use tcp or udp")
}

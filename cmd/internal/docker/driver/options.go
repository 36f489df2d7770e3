package driver

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

const (
	optionMTU = "com.docker.network.driver.mtu"
	// optionMulticast, if it is false, leaves multicast to the container's default route.
	optionMulticast = "overlayd.multicast-route"
	// optionMode, with the value modeBridge, makes a network behave like one of Docker's bridge driver.
	optionMode, modeBridge = dockerapi.ModeOption, "bridge"
	// LabelOrigin marks the copy of a Docker network on another engine. Its value is the ID of the original.
	LabelOrigin = "overlayd.origin"
)

// settingsOf converts the subnets and options of a Docker network. The options mean what they mean for Docker's overlay.
// cluster may be nil.
func settingsOf(n *dockerapi.Network, cluster *statev1.Settings) (*statev1.CreateNetwork, error) {
	create := &statev1.CreateNetwork{ServiceAddresses: !wantsBridgeMode(n), WayOut: !n.Internal}
	subnets := n.Subnets()
	for i, s := range subnets {
		if slices.ContainsFunc(subnets[:i], func(o netip.Prefix) bool { return o.Addr().Is4() == s.Addr().Is4() }) {
			return nil, fmt.Errorf("%v is a second subnet of its address family: give one larger subnet", s)
		}
		if s.Addr().Is6() && n.Options[dockerapi.StackOption] != "" {
			return nil, errors.New("a Swarm assigns no IPv6 addresses for this driver: " +
				"leave IPv6 out, or use a network of `overlayctl network create`")
		}
		create.Subnets = append(create.Subnets, s.String())
	}
	_, create.Encrypted = n.Options["encrypted"] // whatever its value
	for _, key := range slices.Sorted(maps.Keys(n.Options)) {
		switch key {
		case "encrypted", dockerapi.StackOption, "com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6":
		case optionMulticast:
			if value := n.Options[key]; value != "true" && value != "false" {
				return nil, fmt.Errorf("the option %s=%.32q is not usable: give true or false", key, value)
			}
		case optionMode:
			if value := n.Options[key]; value != modeBridge {
				return nil, fmt.Errorf("the option %s=%.32q is not usable: give %s, or remove it", key, value, modeBridge)
			}
			if n.Options[dockerapi.StackOption] != "" || n.Scope == dockerapi.ScopeSwarm {
				return nil, errModeInSwarm
			}
		case optionMTU:
			size, err := overlayMTU(n.Options[key], create.Encrypted || cluster.GetEncryptNetworks())
			if err != nil {
				return nil, fmt.Errorf("the option %s=%.32q is not usable: %w; without it, overlayd finds the MTU",
					key, n.Options[key], err)
			}
			create.Mtu = uint32(size)
		default:
			return nil, fmt.Errorf("the driver option %.64q is unknown: remove it; overlayd knows encrypted, %s, %s and %s",
				key, optionMode, optionMTU, optionMulticast)
		}
	}
	return create, nil
}

func wantsBridgeMode(n *dockerapi.Network) bool { return n.Options[optionMode] == modeBridge }

var errModeInSwarm = errors.New("a Swarm's network cannot have the option " + optionMode + ", because the Swarm resolves its names " +
	"and may assign the addresses that the hosts would need: remove it; for names that resolve to tasks, set endpoint_mode: dnsrr")

// overlayMTU takes the MTU of the underlay, as Docker's overlay does. 0 = derive it.
func overlayMTU(text string, encrypted bool) (mtu.OverlayMTU, error) {
	size, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0, errors.New("give the MTU between the hosts in bytes, such as 1450")
	}
	path := mtu.PathMTU(size)
	if path == 0 {
		return 0, nil
	} else if encrypted {
		path = mtu.Sealed(path)
	}
	return mtu.OverlayOf(path, mtu.IPv4)
}

// routesMulticast reports whether the containers of a network send IPv4 multicast to it by default. n may be nil.
func routesMulticast(n *statev1.Network) bool {
	return n != nil && convert.IPv4Subnet(n).IsValid() && !slices.Contains(n.Docker.GetOptions(), optionMulticast+"=false")
}

// routesBroadcast reports whether the containers of a network send to 255.255.255.255 on it by default. n may be nil.
func routesBroadcast(n *statev1.Network) bool {
	return convert.InBridgeMode(n) && convert.IPv4Subnet(n).IsValid()
}

// OriginID returns the ID under which the cluster has a Docker network.
func OriginID(n *dockerapi.Network) string { return cmp.Or(n.Labels[LabelOrigin], n.ID) }

// originOf returns what other engines need to copy a network.
func originOf(n *dockerapi.Network, swarm string) (*statev1.DockerNetwork, error) {
	o := &statev1.DockerNetwork{Id: OriginID(n), Name: n.Name, Swarm: swarm, BridgeMode: wantsBridgeMode(n)}
	if swarm != "" { // the Swarm creates the network on each engine, so only the driver's own setting has to be stored
		if n.Options[optionMulticast] == "false" {
			o.Options = []string{optionMulticast + "=false"}
		}
		return o, nil
	}
	o.Labels, o.Options = pairs(n.Labels), pairs(n.Options)
	for _, c := range n.IPAM.Config {
		if c.IPRange != "" {
			return nil, errors.New("--ip-range cannot be used, because all hosts share the subnet: leave it out")
		}
		if gateway, _, _ := strings.Cut(c.Gateway, "/"); gateway != "" {
			o.Gateways = append(o.Gateways, gateway)
		}
	}
	return o, nil
}

// CopyOf returns the Docker network for the other engines. Its addresses come from the cluster.
func CopyOf(n *statev1.Network, driver string) dockerapi.Network {
	out := dockerapi.Network{
		Name:       n.Docker.Name,
		Driver:     driver,
		Internal:   !n.WayOut,
		Attachable: true,
		Labels:     unpair(n.Docker.Labels),
		Options:    unpair(n.Docker.Options),
	}
	out.Labels[LabelOrigin] = n.Docker.Id
	out.SetSubnets(driver, convert.Prefixes(n.Subnets))
	for _, g := range convert.Addrs(n.Docker.Gateways) {
		if i := slices.IndexFunc(out.Subnets(), func(s netip.Prefix) bool { return s.Contains(g) }); i >= 0 {
			out.IPAM.Config[i].Gateway = g.String()
		}
	}
	return out
}

func pairs(m map[string]string) (out []string) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		out = append(out, key+"="+m[key])
	}
	return out
}

func unpair(list []string) map[string]string {
	out := map[string]string{}
	for _, pair := range list {
		key, value, _ := strings.Cut(pair, "=")
		out[key] = value
	}
	return out
}

var notInNames, likeID = lazyregexp.MustCompile(`[^a-z0-9]+`), lazyregexp.MustCompile(`^[0-9a-f]{16}$`)

// nameFor returns the cluster's name for a Docker network: shop-default for shop_default.
func nameFor(o *statev1.DockerNetwork, taken func(string) bool) string {
	const maxName, idLen = 63, 6
	name := strings.Trim(notInNames.ReplaceAllString(strings.ToLower(o.Name), "-"), "-")
	if name == "" || len(name) > maxName || likeID.MatchString(name) || taken(name) {
		return strings.TrimLeft(name[:min(len(name), maxName-idLen-1)]+"-"+o.Id[:min(len(o.Id), idLen)], "-")
	}
	return name
}

// Conflict says why the cluster cannot have these subnets.
func Conflict(t *state.Replica, subnets []netip.Prefix) error {
	const fix = "choose another one with --subnet (in a Compose or stack file: ipam.config)"
	_, overlap := overlapInCluster(t, subnets)
	if overlap == nil {
		return nil
	}
	if _, isNetwork := errors.AsType[networkOverlap](overlap); isNetwork {
		return fmt.Errorf("%w: use that network, or %s", overlap, fix)
	}
	return fmt.Errorf("%w: %s", overlap, fix)
}

// networkOverlap is the error for a subnet that a network of the cluster has.
type networkOverlap struct{ error }

// overlapInCluster returns the first subnet that overlaps with a network or contains a node, and says with which.
func overlapInCluster(t *state.Replica, subnets []netip.Prefix) (netip.Prefix, error) {
	for _, s := range subnets {
		for _, n := range t.Networks() {
			if slices.ContainsFunc(convert.Prefixes(n.Subnets), s.Overlaps) {
				name := cmp.Or(n.Docker.GetName(), n.Name)
				return s, networkOverlap{fmt.Errorf("the subnet %v overlaps with network %s of the cluster", s, name)}
			}
		}
		for _, n := range t.Nodes() {
			if slices.ContainsFunc(state.Addresses(n), s.Contains) {
				return s, fmt.Errorf("the subnet %v contains the address of host %s", s, n.Name)
			}
		}
	}
	return netip.Prefix{}, nil
}

package api

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/text/portspec"
)

// Each check in this file returns an Invalid error that names the first invalid field. On success it leaves the request
// in the canonical form that Cluster documents. The Cluster decides whether the request can be fulfilled.

const (
	maxAdvertise = 8
	maxRemotes   = 16
	maxIPs       = 2 // one of each family
	maxAliases   = 32
	maxAllowed   = 32
	maxFloodRate = 1_000_000
)

func checkInit(req *overlaydv1.InitRequest) error {
	if req.VxlanPort > 65535 {
		return Errorf(Invalid, "vxlan_port", "%d is out of range; choose from 1 to 65535", req.VxlanPort)
	}
	return cmp.Or(checkAdvertise(req.Advertise), checkUnderlay(req.Underlay), checkName("name", req.Name))
}

func checkJoin(req *overlaydv1.JoinRequest) error {
	return cmp.Or(
		checkToken("token", req.Token),
		checkRemotes("remotes", req.Remotes),
		checkAdvertise(req.Advertise),
		checkUnderlay(req.Underlay),
		checkName("name", req.Name),
	)
}

func checkUnderlay(list []string) error {
	if _, err := route.ParseAllowed(list); err != nil {
		return invalid("underlay", "%v", err)
	}
	return nil
}

func checkAdvertise(list []string) error {
	if err := atMost("advertise", len(list), maxAdvertise); err != nil {
		return err
	}
	for i, s := range list {
		field := element("advertise", i)
		host, err := checkAdvertised(field, s)
		if err != nil {
			return err
		}
		list[i] = host
		if err := notTwice(field, list[:i], host); err != nil {
			return err
		}
	}
	return nil
}

// checkAdvertised returns an address or a DNS name in canonical form.
func checkAdvertised(field, s string) (string, error) {
	if isDNSName(s) && s != AdvertiseAuto {
		return strings.ToLower(s), nil
	}
	a, err := checkAddress(field, s)
	if err != nil {
		return "", err
	}
	if a.IsLoopback() {
		return "", invalid(field, "%v is a loopback address; give an address that the other hosts can reach", a)
	}
	return a.String(), nil
}

// isDNSName reports whether s is the name of a host. Digits and dots alone are a mistyped address.
func isDNSName(s string) bool {
	return len(s) <= maxHost && hostPattern.MatchString(s) && strings.Trim(s, "0123456789.") != ""
}

func checkGetTokens(req *overlaydv1.GetTokensRequest) error {
	return checkWord("role", req.Role, RoleWorker, RoleManager)
}

func checkRotateToken(req *overlaydv1.RotateTokenRequest) error {
	if req.Role == "" {
		return invalid("role", "it is missing; choose %s or %s", RoleWorker, RoleManager)
	}
	return checkWord("role", req.Role, RoleWorker, RoleManager)
}

func checkGetNode(req *overlaydv1.GetNodeRequest) error { return checkRef("node", req.Node) }

func checkUpdateNode(req *overlaydv1.UpdateNodeRequest) error {
	if err := checkRef("node", req.Node); err != nil {
		return err
	}
	changesReach := len(req.Advertise)+len(req.Underlay) > 0 || req.BehindNat != nil || req.Relay != ""
	if req.Role == "" && req.Availability == "" && req.Name == "" && !changesReach {
		return invalid("role", "neither role nor availability is set, nor name or advertise, so nothing would change; set one of them")
	}
	if err := cmp.Or(checkName("name", req.Name), checkUnderlay(req.Underlay)); err != nil {
		return err
	}
	if !FollowsHost(req.Advertise) {
		if err := checkAdvertise(req.Advertise); err != nil {
			return err
		}
	}
	return cmp.Or(
		checkWord("role", req.Role, RoleWorker, RoleManager),
		checkWord("availability", req.Availability, AvailabilityActive, AvailabilityDrain),
		checkWord("relay", req.Relay, RelayOn, RelayOff, RelayAuto),
	)
}

// Values of UpdateNodeRequest.relay.
const (
	RelayOn   = "on"
	RelayOff  = "off"
	RelayAuto = "auto" // a manager relays if the cluster has a node behind NAT
)

// AdvertiseAuto makes a node derive its addresses from its routes and track changes. It must be the only element of
// UpdateNodeRequest.advertise.
const AdvertiseAuto = "auto"

// FollowsHost reports whether a list of addresses to advertise is AdvertiseAuto.
func FollowsHost(advertise []string) bool {
	return len(advertise) == 1 && advertise[0] == AdvertiseAuto
}

func checkRemoveNode(req *overlaydv1.RemoveNodeRequest) error { return checkRef("node", req.Node) }

func checkCreateNetwork(req *overlaydv1.CreateNetworkRequest) error {
	if req.Name == "" {
		return invalid("name", "it is missing; choose one")
	}
	if err := cmp.Or(checkName("name", req.Name), checkVNI("vni", req.Vni)); err != nil {
		return err
	}
	subnets, err := checkSubnets("subnets", req.Subnets)
	if err != nil {
		return err
	}
	req.Gateways, err = checkGateways("gateways", req.Gateways, subnets)
	if err != nil {
		return err
	}
	return cmp.Or(
		checkMTU("mtu", req.Mtu, subnets),
		checkFloodRate(req.FloodRate),
		checkEgress(req.Internal, req.Metadata),
		checkMSS("mss", req.Mss, req.Mtu),
	)
}

func checkGetNetwork(req *overlaydv1.GetNetworkRequest) error {
	return checkDockerRef("network", req.Network)
}

func checkUpdateNetwork(req *overlaydv1.UpdateNetworkRequest) error {
	if err := checkDockerRef("network", req.Network); err != nil {
		return err
	}
	if req.Internal == nil && req.Metadata == nil && req.FloodRate == nil && req.ServiceAddresses == nil {
		return invalid("internal",
			"neither it nor metadata nor flood_rate nor service_addresses is set, so nothing would change; set one of them")
	}
	return cmp.Or(checkEgress(req.GetInternal(), req.GetMetadata()), checkFloodRate(req.GetFloodRate()))
}

func checkEgress(internal, metadata bool) error {
	if internal && metadata {
		return invalid("metadata", "an internal network cannot reach the metadata service; leave out metadata or internal")
	}
	return nil
}

func checkRemoveNetwork(req *overlaydv1.RemoveNetworkRequest) error {
	return checkDockerRef("network", req.Network)
}

func checkAddEndpoint(req *overlaydv1.AddEndpointRequest) error {
	if err := cmp.Or(checkDockerRef("network", req.Network), checkNetNS("netns", req.Netns), checkName("name", req.Name)); err != nil {
		return err
	}
	isConflist := filepath.IsAbs(req.CniConfig) && filepath.Ext(req.CniConfig) == ".conflist" && len(req.CniConfig) <= unix.PathMax
	if req.CniConfig != "" && !isConflist {
		return invalid("cni_config", "%s is not a conflist; give the absolute path of one", show(req.CniConfig))
	}
	if err := atMost("aliases", len(req.Aliases), maxAliases); err != nil {
		return err
	}
	for i, s := range req.Aliases {
		// Docker generates names with underscores.
		if len(s) > maxName || !namePattern.MatchString(strings.ReplaceAll(s, "_", "a")) {
			return invalid(element("aliases", i),
				"%s cannot be a name; use 1 to %d lower-case letters, digits, hyphens and underscores, with no hyphen at either end",
				show(s), maxName)
		}
	}
	if err := checkEndpointIPs(req.Ips); err != nil {
		return err
	}
	var err error
	req.Mac, err = checkMAC("mac", req.Mac)
	if err != nil {
		return err
	}
	return cmp.Or(
		checkInterface("interface", req.Interface),
		checkLabels("labels", req.Labels, true),
		checkAllowed("allow_addresses", req.AllowAddresses),
		checkMACs("allow_macs", req.AllowMacs),
		checkPorts("publish", req.Publish, portspec.Parse),
	)
}

// checkEndpointIPs allows one address of each family, and rewrites the addresses in their canonical form.
func checkEndpointIPs(ips []string) error {
	if err := atMost("ips", len(ips), maxIPs); err != nil {
		return err
	}
	byBitLen := map[int]string{}
	for i, s := range ips {
		field := element("ips", i)
		a, err := checkAddress(field, s)
		if err != nil {
			return err
		}
		if other, ok := byBitLen[a.BitLen()]; ok {
			return invalid(field, "%v is the second address of its family, after %s; give at most one of IPv4 and one of IPv6", a, other)
		}
		ips[i] = a.String()
		byBitLen[a.BitLen()] = ips[i]
	}
	return nil
}

func checkUpdateEndpoint(req *overlaydv1.UpdateEndpointRequest) error {
	if err := cmp.Or(checkDockerRef("network", req.Network), checkDockerRef("endpoint", req.Endpoint)); err != nil {
		return err
	}
	ports := len(req.Publish) + len(req.Unpublish)
	permissions := len(req.AllowAddresses) + len(req.DisallowAddresses) + len(req.AllowMacs) + len(req.DisallowMacs)
	labels := len(req.Labels) + len(req.RemoveLabels)
	if ports+permissions+labels == 0 && req.Router == nil {
		return invalid("publish", "nothing is set, so nothing would change; set a port, an address, a MAC address, a label or router")
	}
	return cmp.Or(
		checkMACs("allow_macs", req.AllowMacs),
		checkMACs("disallow_macs", req.DisallowMacs),
		checkLabels("labels", req.Labels, true),
		checkLabels("remove_labels", req.RemoveLabels, false),
		checkAllowed("allow_addresses", req.AllowAddresses),
		checkAllowed("disallow_addresses", req.DisallowAddresses),
		checkPorts("publish", req.Publish, portspec.Parse),
		checkPorts("unpublish", req.Unpublish, portspec.ParseHost),
	)
}

func checkListEndpoints(req *overlaydv1.ListEndpointsRequest) error {
	if req.Network != "" {
		if err := checkDockerRef("network", req.Network); err != nil {
			return err
		}
	}
	if req.Node != "" && req.Node != ThisNode {
		if err := checkRef("node", req.Node); err != nil {
			return err
		}
	}
	if req.PageSize == 0 || req.PageSize > MaxEndpoints {
		req.PageSize = MaxEndpoints
	}
	if req.PageToken != "" && !isID(req.PageToken) {
		return invalid("page_token", "unknown page_token %s; use next_page_token from the previous response", show(req.PageToken))
	}
	return nil
}

func checkRemoveEndpoint(req *overlaydv1.RemoveEndpointRequest) error {
	return cmp.Or(checkDockerRef("network", req.Network), checkDockerRef("endpoint", req.Endpoint))
}

// invalid returns the error for a missing or malformed field.
func invalid(field, format string, args ...any) error { return Errorf(Invalid, field, format, args...) }

// element is the name of one element of a repeated field.
func element(field string, i int) string { return fmt.Sprintf("%s[%d]", field, i) }

// checkLabels checks a list of KEY=VALUE, or of keys.
func checkLabels(field string, list []string, values bool) error {
	const most = 64
	if err := atMost(field, len(list), most); err != nil {
		return err
	}
	form := "only the key,"
	if values {
		form = "KEY=VALUE, each"
	}
	for i, s := range list {
		if key, value, has := strings.Cut(s, "="); has != values || !policy.IsLabel(key, value) {
			return invalid(element(field, i),
				"%s is not a label; write %s with at most %d letters, digits and _ . / @ + -", show(s), form, policy.MaxLabel)
		}
	}
	return nil
}

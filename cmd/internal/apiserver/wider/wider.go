package wider

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The kinds of overlayd.v1.WiderProtection.
const (
	policyRemoved  = "policy_removed"
	policyAudit    = "policy_audit"
	policyLoosened = "policy_loosened"
	internal       = "internal"
	metadata       = "metadata"
	encryption     = "encryption"
	newNetworks    = "encrypt_networks"
	meshAddresses  = "mesh_addresses"
	sourceCheck    = "source_check"
)

// State is the public state of a cluster. *state.Tables implements it.
type State interface {
	Networks() []*statev1.Network
	Endpoints(network, node string) []*statev1.Endpoint
	Policies() []*statev1.Policy
	Settings() *statev1.Settings
}

// list collects the results for one network.
type list struct {
	network string
	all     []*overlaydv1.WiderProtection
}

func (l *list) add(kind, name, format string, args ...any) {
	l.all = append(l.all, &overlaydv1.WiderProtection{Kind: kind, Network: l.network, Name: name, Text: fmt.Sprintf(format, args...)})
}

// Between returns the protections of before that after lacks or loosens, sorted by network.
func Between(before, after State) []*overlaydv1.WiderProtection {
	all, networks := append(ofSettings(before.Settings(), after.Settings()), ofPolicies(before, after)...), after.Networks()
	for _, was := range before.Networks() {
		l := &list{network: was.Name}
		// A network that was created again has another ID, and its containers come back by its name.
		i := slices.IndexFunc(networks, func(n *statev1.Network) bool { return n.Name == was.Name })
		var endpoints []*statev1.Endpoint
		if i >= 0 {
			l.compareEgress(was, networks[i])
			endpoints = after.Endpoints(networks[i].Id, "")
		}
		l.compareEncryption(was, networks, i)
		l.compareEndpoints(before.Endpoints(was.Id, ""), endpoints)
		all = append(all, l.all...)
	}
	slices.SortStableFunc(all, func(a, b *overlaydv1.WiderProtection) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Name, b.Name))
	})
	return all
}

func ofSettings(was, now *statev1.Settings) []*overlaydv1.WiderProtection {
	l := new(list)
	if was.GetEncryptNetworks() && !now.GetEncryptNetworks() {
		l.add(newNetworks, "", "new networks are no longer always encrypted")
	}
	return l.all
}

func (l *list) compareEgress(was, now *statev1.Network) {
	if !was.WayOut && now.WayOut {
		l.add(internal, "", "network %s is no longer internal, so its containers reach the outside", l.network)
	}
	reachesMetadata := func(n *statev1.Network) bool { return n.WayOut && n.Metadata }
	if !reachesMetadata(was) && reachesMetadata(now) {
		l.add(metadata, "", "the containers of network %s reach the metadata service of the cloud", l.network)
	}
}

// compareEncryption takes the networks of the second state, and the index of the one with the name of was, or -1.
func (l *list) compareEncryption(was *statev1.Network, networks []*statev1.Network, same int) {
	if !was.Encrypted {
		return
	}
	if same >= 0 && !networks[same].Encrypted {
		l.add(encryption, "", "network %s is no longer encrypted", l.network)
		return
	}
	bare := slices.DeleteFunc(slices.Clone(was.Subnets), func(subnet string) bool {
		return slices.ContainsFunc(networks, func(n *statev1.Network) bool { return n.Encrypted && slices.Contains(n.Subnets, subnet) })
	})
	if len(bare) > 0 {
		l.add(encryption, "", "the encryption of network %s ends, so packets for %s may leave in clear text",
			l.network, strings.Join(bare, " and "))
	}
}

func (l *list) compareEndpoints(before, after []*statev1.Endpoint) {
	byID, services := map[string]*statev1.Endpoint{}, map[string]*statev1.Service{}
	for _, e := range after {
		byID[e.Id] = e
		if e.Service != nil {
			services[e.Service.Name] = e.Service
		}
	}
	for _, was := range before {
		if was.Service != nil {
			l.compareListen(was.Service, services[was.Service.Name].GetListen())
		} else if now := byID[was.Id]; now != nil {
			l.compareSources(was, now)
		}
	}
}

// compareListen compares the addresses on which the ports of a service answer.
func (l *list) compareListen(was *statev1.Service, now *statev1.Listen) {
	places := slices.Concat(now.GetPrefixes(), now.GetInterfaces())
	switch {
	case was.Listen == nil || proto.Equal(was.Listen, now):
	case now == nil:
		l.add(meshAddresses, was.Name, "the ports of service %s may answer on all addresses, until the Swarm's label applies again",
			was.Name)
	case len(places) > 0:
		l.add(meshAddresses, was.Name, "the ports of service %s answer on %s, until the Swarm's label applies again",
			was.Name, strings.Join(places, ", "))
	}
}

// compareSources compares the addresses that an endpoint may use beside its own.
func (l *list) compareSources(was, now *statev1.Endpoint) {
	sources := func(e *statev1.Endpoint) []string {
		all := slices.Concat(e.AllowAddresses, convert.MACTexts(e.AllowMacs))
		if e.Router {
			all = append(all, "any address outside the network")
		}
		return all
	}
	had := sources(was)
	gained := slices.DeleteFunc(sources(now), func(s string) bool { return slices.Contains(had, s) })
	if name := convert.Title(was); len(gained) > 0 {
		l.add(sourceCheck, name, "endpoint %s of network %s may send from %s", name, l.network, strings.Join(gained, ", "))
	}
}

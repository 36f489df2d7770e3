package reconcile

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/inventory"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// balancedNetworks returns the cluster's networks with service addresses, by the ID that a Swarm has for them.
func balancedNetworks(known []*statev1.Network, there []dockerapi.Network) map[string]*statev1.Network {
	out, bySettings := map[string]*statev1.Network{}, map[string]*statev1.Network{}
	for _, n := range known {
		if n.Docker != nil {
			out[n.Docker.Id] = n
		} else if n.ServiceAddresses {
			bySettings[n.Name+"_settings"] = n // as docker.Publisher names it
		}
	}
	for _, n := range there {
		if n.ConfigFrom != nil && bySettings[n.ConfigFrom.Network] != nil {
			out[n.ID] = bySettings[n.ConfigFrom.Network]
		}
	}
	return out
}

// recordsOf returns a record for each balanced network of a service, and one for its published ports. ingress returns the ID of
// the ingress network, or "".
func recordsOf(s *dockerapi.Service, swarm string, balanced map[string]*statev1.Network, ingress func() string) (out []*statev1.SetService) {
	name := strings.ToLower(s.Spec.Name)
	for _, at := range slices.Concat(s.Spec.Networks, s.Spec.TaskTemplate.Networks) {
		n := balanced[at.Target]
		if n == nil || s.Endpoint.Spec.Mode == "dnsrr" {
			continue
		}
		set := &statev1.SetService{Network: n.Id, Service: &statev1.Service{Name: name, Swarm: swarm, Aliases: aliasesOf(at.Aliases)}}
		for _, vip := range s.Endpoint.VirtualIPs {
			if a, err := netip.ParsePrefix(vip.Addr); err == nil && vip.NetworkID == at.Target {
				set.Ips = []string{a.Addr().String()}
			}
		}
		if n.Docker == nil || set.Ips != nil { // the Swarm assigns it a moment after the creation
			out = append(out, set)
		}
	}
	mesh := &statev1.Service{Name: name, Swarm: swarm}
	for _, p := range s.Endpoint.Ports {
		if protocol := map[string]uint32{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}[p.Protocol]; protocol != 0 && p.PublishMode == "ingress" && p.PublishedPort != 0 {
			mesh.Ports = append(mesh.Ports, &statev1.ServicePort{Protocol: protocol, Published: p.PublishedPort, Target: p.TargetPort})
		}
	}
	if len(out) > 0 && len(mesh.Ports) > 0 && ingress() != "" {
		out = append(out, &statev1.SetService{Network: ingress(), Service: mesh})
	}
	return out
}

// aliasesOf returns the aliases that the cluster can store, as it stores them. Docker's DNS server answers for the others.
func aliasesOf(given []string) (out []string) {
	for _, name := range given {
		if name = strings.ToLower(name); state.IsAlias(name) && !slices.Contains(out, name) && len(out) < inventory.MostNames {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// takesPort reports whether a wanted service publishes one of some ports.
func takesPort(want map[record]*statev1.SetService, ports []*statev1.ServicePort) bool {
	for _, set := range want {
		for _, p := range set.Service.Ports {
			if slices.ContainsFunc(ports, func(q *statev1.ServicePort) bool { return p.Protocol == q.Protocol && p.Published == q.Published }) {
				return true
			}
		}
	}
	return false
}

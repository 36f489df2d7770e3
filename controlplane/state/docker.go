package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// maxDockerSize bounds the labels and options of a Docker network, in bytes.
const maxDockerSize = 16 << 10

// parseDocker checks the origin of a network, which may be nil, and returns a copy.
func parseDocker(m *statev1.DockerNetwork) (*statev1.DockerNetwork, *refusal) {
	if m == nil {
		return nil, nil
	}
	if m.Id == "" || m.Name == "" {
		return nil, invalid("", "it is incomplete: give the ID and the name of the Docker network")
	}
	if size := proto.Size(m); size > maxDockerSize {
		return nil, invalid("labels", "the labels and options have %d bytes: give at most %d", size, maxDockerSize)
	}
	if m.BridgeMode && m.Swarm != "" {
		return nil, invalid("bridge_mode", "a Swarm may assign the addresses that the hosts would need: leave it out")
	}
	return &statev1.DockerNetwork{
		Id:         m.Id,
		Name:       m.Name,
		Swarm:      m.Swarm,
		Labels:     slices.Clone(m.Labels),
		Options:    slices.Clone(m.Options),
		Gateways:   slices.Clone(m.Gateways),
		BridgeMode: m.BridgeMode,
	}, cmp.Or(checkDockerName("id", m.Id), checkDockerName("name", m.Name), checkDockerName("swarm", m.Swarm))
}

func (f form) docker(m *statev1.DockerNetwork) form {
	if m == nil {
		return f
	}
	return f.text("docker").text(m.Id).text(m.Name).text(m.Swarm).texts(m.Labels).texts(m.Options).texts(m.Gateways).
		later("bridge mode", yes(m.BridgeMode))
}

func checkBridgeMode(m *statev1.Network) *refusal {
	if m.Docker.GetBridgeMode() && m.ServiceAddresses {
		return invalid("service_addresses", "names resolve to containers in bridge mode: leave it out")
	}
	return nil
}

func assignedBySwarm(n *network) *refusal {
	return refuse(statev1.Error_KIND_REFUSED, "ips",
		"a Docker Swarm assigns the addresses of network %s: attach the container with `docker run --network %s`",
		n.msg.Name, n.msg.Docker.Name)
}

func checkIngress(m *statev1.Network, subnets []subnet) *refusal {
	if !m.Ingress {
		return nil
	}
	oneIPv4Subnet := len(subnets) == 1 && subnets[0].prefix.Addr().Is4()
	if !m.WayOut || m.ServiceAddresses || !oneIPv4Subnet || subnets[0].gateway.IsValid() {
		return invalid("ingress",
			"an ingress network has one IPv4 subnet: leave out other subnets, --gateway, --internal and --service-addresses")
	}
	return nil
}

// onlyIngress refuses a second ingress network.
func (c *command) onlyIngress(n *network) *refusal {
	if !n.msg.Ingress {
		return nil
	}
	for other := range c.networks.Ascend {
		if other.msg.Ingress {
			return refuse(statev1.Error_KIND_EXISTS, "ingress", "%s is the ingress network already: remove it first", other.msg.Name)
		}
	}
	return nil
}

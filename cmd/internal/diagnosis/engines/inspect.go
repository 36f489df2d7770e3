package engines

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
)

// inspected is the part of `docker inspect` and `podman inspect` that a snapshot takes. It has no environment, command or log.
type inspected struct {
	ID, Name, ResolvConfPath string
	RestartCount             int
	IsInfra                  bool
	State                    struct {
		Status                facts.Status
		Pid, ExitCode         int
		OOMKilled             bool
		StartedAt, FinishedAt time.Time
		Health                struct{ Status string }
	}
	Config     struct{ Hostname string }
	HostConfig struct {
		NetworkMode  string
		PortBindings bindings
	}
	NetworkSettings struct {
		Ports    bindings
		Networks endpoints
	}
}

func (d *inspected) state(engine facts.Engine, networks []network) facts.ContainerState {
	c := facts.ContainerState{
		Engine: engine, ID: d.ID, Name: strings.TrimPrefix(d.Name, "/"), Status: d.State.Status,
		Networks: d.NetworkSettings.Networks.memberships(networks), Requested: d.HostConfig.PortBindings.ports(),
		Inspected: true, Hostname: d.Config.Hostname, Infra: d.IsInfra, ResolvConf: d.ResolvConfPath,
		Restarts: d.RestartCount, ExitCode: d.State.ExitCode, OOMKilled: d.State.OOMKilled,
		Started: d.State.StartedAt, Finished: d.State.FinishedAt,
	}
	if owner, joins := strings.CutPrefix(d.HostConfig.NetworkMode, "container:"); joins {
		c.Joins = owner
	}
	if c.Runs() { // the engines keep some of these after a stop
		c.PID, c.Namespace = d.State.Pid, nsfile.Inode(fmt.Sprintf("/proc/%d/ns/net", d.State.Pid))
		c.Health, c.Published = d.State.Health.Status, d.NetworkSettings.Ports.ports()
	}
	return c
}

// bindings are ports of the host, by a container's port such as "80/tcp".
type bindings map[string][]struct{ HostIP, HostPort string }

func (b bindings) ports() (all []facts.Published) {
	number := func(text string) uint16 {
		n, _ := strconv.ParseUint(text, 10, 16) // 0 if the engine is to choose the port
		return uint16(n)
	}
	for _, key := range slices.Sorted(maps.Keys(b)) {
		to, protocol, _ := strings.Cut(key, "/")
		for _, host := range b[key] {
			all = appendPort(all, protocol, host.HostIP, number(host.HostPort), number(to))
		}
	}
	return all
}

// appendPort leaves out SCTP, and ports that are only exposed.
func appendPort(all []facts.Published, protocol, address string, port, to uint16) []facts.Published {
	p := facts.Protocol(protocol)
	if port == 0 || p != facts.TCP && p != facts.UDP {
		return all
	}
	at, _ := netip.ParseAddr(address) // without one, the port is on all addresses
	return append(all, facts.Published{Protocol: p, At: netip.AddrPortFrom(at, port), To: to})
}

// endpoints are a container's, by the names of their networks.
type endpoints map[string]struct {
	MacAddress, NetworkID string
	Aliases               []string
}

func (e endpoints) memberships(networks []network) (all []facts.Membership) {
	for _, name := range slices.Sorted(maps.Keys(e)) {
		m := facts.Membership{Network: name, NetworkID: e[name].NetworkID, MAC: e[name].MacAddress, Aliases: e[name].Aliases}
		if i := slices.IndexFunc(networks, func(n network) bool { return n.Name == name }); i >= 0 {
			m.Driver, m.Internal, m.Masquerade = networks[i].Driver, networks[i].Internal, networks[i].masquerades()
		}
		all = append(all, m)
	}
	return all
}

// network is an entry of an engine's list of networks.
type network struct {
	Name, Driver string
	Internal     bool
	Options      map[string]string
}

func (n *network) masquerades() bool {
	const prefix = "com.docker.network.bridge."
	enabled, err := strconv.ParseBool(n.Options[prefix+"enable_ip_masquerade"])
	disabled := err == nil && !enabled
	routed := n.Options[prefix+"gateway_mode_ipv4"] == "routed"
	return n.Driver == "bridge" && !n.Internal && !disabled && !routed
}

package inventory

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/state"
)

// MostNames is how many aliases the cluster stores for an endpoint.
const MostNames = 32

// Container is a running container.
type Container struct {
	Name     string // as in `docker ps`
	ShortID  string // its default host name
	Sandbox  string // path of its network namespace
	Task     string // ID, if it is a task of a Swarm
	Service  string // of that task, in lower case
	Unready  bool
	Networks []Attachment
	Labels   map[string]string // with those of its image
	Image    string            // ID
	Ports    []string          // the published ones, as in 5432/tcp; sorted

	stopSignal string
	links      []string // aliases by --link
}

// Attachment is a container's endpoint on one Docker network.
type Attachment struct {
	NetworkID string
	Network   string     // its name, in lower case
	IP        netip.Addr // its first address
	Aliases   []string   // sorted; none for a task, because the Swarm resolves its names
	Services  []string   // the aliases that replicas may share; sorted
	Unusable  []string   // names that DNS cannot carry, or beyond MostNames

	local []string // all names under which Docker's DNS server has it
}

// details is what `docker inspect` shows.
type details struct {
	ID, Name, Image string
	State           struct {
		Running, Paused bool
		Health          struct{ Status string }
	}
	Config struct {
		Hostname, StopSignal string
		Labels               map[string]string
	}
	NetworkSettings struct {
		SandboxKey string
		Ports      map[string][]struct{} // the host's bindings of each port
		Networks   map[string]struct {
			NetworkID, IPAddress, GlobalIPv6Address string
			Aliases, DNSNames, Links                []string
		}
	}
}

func (d *details) container(o origin) *Container {
	health := d.State.Health.Status
	c := &Container{
		Name: strings.TrimPrefix(d.Name, "/"), Sandbox: d.NetworkSettings.SandboxKey, stopSignal: d.Config.StopSignal,
		ShortID: d.ID[:min(12, len(d.ID))], Task: o.task, Service: o.service, Labels: d.Config.Labels, Image: d.Image,
		Unready: d.State.Paused || health == "starting" || health == "unhealthy",
	}
	for port, bindings := range d.NetworkSettings.Ports {
		if len(bindings) > 0 {
			c.Ports = append(c.Ports, port)
		}
	}
	slices.Sort(c.Ports)
	for network, n := range d.NetworkSettings.Networks {
		at := Attachment{NetworkID: n.NetworkID, Network: strings.ToLower(network)}
		at.IP, _ = netip.ParseAddr(cmp.Or(n.IPAddress, n.GlobalIPv6Address)) // the network "none" has no address
		for _, l := range n.Links {
			c.links = append(c.links, strings.ToLower(l[strings.LastIndexByte(l, ':')+1:]))
		}
		d.addNames(&at, c, o, n.Aliases, n.DNSNames)
		c.Networks = append(c.Networks, at)
	}
	return c
}

// addNames sorts the names that a container has on one network into the lists of its attachment.
func (d *details) addNames(at *Attachment, c *Container, o origin, aliases, dnsNames []string) {
	for _, given := range slices.Concat([]string{c.Name}, aliases, dnsNames) {
		name := strings.TrimSuffix(strings.ToLower(given), ".")
		at.local = append(at.local, name)
		repeated := slices.Contains(at.Aliases, name) || slices.Contains(at.Unusable, given)
		if c.Task != "" || name == c.ShortID || repeated {
			continue // the reconciler decides whether the cluster needs these
		}
		if !state.IsAlias(name) || len(at.Aliases) == MostNames {
			at.Unusable = append(at.Unusable, given)
			continue
		}
		at.Aliases = append(at.Aliases, name)
		ownName := given == c.Name || given == d.Config.Hostname
		composeService := given == o.compose && slices.Contains(aliases, given)
		if !ownName || composeService {
			at.Services = append(at.Services, name)
		}
	}
	slices.Sort(at.Aliases)
	slices.Sort(at.Services)
}

// stopsAt reports whether a signal, by its number, is one with which Docker stops the container.
func (c *Container) stopsAt(signal string) bool {
	name := "SIG" + strings.TrimPrefix(strings.ToUpper(cmp.Or(c.stopSignal, "TERM")), "SIG")
	return signal == "9" || signal == c.stopSignal || signal == strconv.Itoa(int(unix.SignalNum(name)))
}

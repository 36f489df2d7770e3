package nat

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/internal/printable"
)

// Obstacles lists the chains of other programs that drop packets which the host routes for containers, with remedies.
// overlayd cannot overrule them, because a packet has to pass all tables. It reads nftables and both kinds of iptables.
func Obstacles() ([]string, error) {
	const egress = "egress traffic of containers"
	return findObstacles(remedy{device: DevicePrefix, all: true}, []class{
		{egress, firewall.Packet{In: DevicePrefix + "*", Out: "*"}},
		{egress, firewall.Packet{In: "*", Out: DevicePrefix + "*", State: firewall.Established, Reply: true}},
		{"traffic to published ports of containers", firewall.Packet{In: "*", Out: DevicePrefix + "*", DNAT: true}},
	})
}

// RoutedObstacles is Obstacles for a host that routes between the containers in its blocks and a device.
func RoutedObstacles(device string, blocks []netip.Prefix) ([]string, error) {
	const veth = "veth" // the plugin ptp adds a random suffix
	var classes []class
	for _, block := range blocks {
		// No container has this address, so a network policy does not count.
		p := firewall.Packet{In: veth + "0", Out: device, Src: block.Addr(), Dst: block.Addr()}
		what := fmt.Sprintf("traffic between the containers in %v and other hosts", block)
		classes = append(classes, class{what, p}, class{what, p.Answer()})
	}
	return findObstacles(remedy{device: veth, all: true}, classes)
}

// BridgeObstacles lists the chains of other programs that drop packets between the ports of a bridge of this host,
// with remedies. There are none unless br_netfilter passes the bridge's packets to the packet filter.
func BridgeObstacles(bridge string) ([]string, error) {
	if on, err := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-iptables"); err != nil || strings.TrimSpace(string(on)) == "0" {
		return nil, nil
	}
	return findObstacles(remedy{device: bridge}, []class{{"traffic between the ports of bridge " + bridge, firewall.Packet{In: bridge, Out: bridge}}})
}

// class is a class of packets that must pass.
type class struct {
	description string
	firewall.Packet
}

// findObstacles describes each forward chain of another program that drops one of the classes.
func findObstacles(r remedy, classes []class) (out []string, err error) {
	var own firewall.Table
	rules, err := firewall.Read(func(c *firewall.Chain) bool {
		if c.Table.Name == tableName {
			own = *c.Table
			return false
		}
		return c.Hook == firewall.Forward && !c.NAT
	})
	if err != nil {
		return nil, err
	}
	published := slices.ContainsFunc(own.Chains(), func(name string) bool { return strings.HasSuffix(name, "_ports") })
	for _, c := range rules.Chains {
		table := "the nftables table " + nft.FamilyName(c.Table.Family) + " " + c.Table.Name
		if c.Table.Legacy {
			table = c.Iptables()
		}
		for _, class := range classes {
			if class.Class = !class.Dst.IsValid(); (published || !class.DNAT) && c.Sees(class.Dst) && c.Follow(class.Packet).Dropped {
				out = append(out, fmt.Sprintf("chain %s of %s drops %s: %s", c.Name, table, class.description, r.of(c)))
				break
			}
		}
	}
	return out, nil
}

// remedy opens a chain for packets between the ports of the bridge device. With all, it opens it for packets from and to
// every device whose name begins with device.
type remedy struct {
	device string
	all    bool
}

// of returns the commands for a chain.
func (r remedy) of(c *firewall.Chain) string {
	if c.Table.Name == "firewalld" {
		device := r.device
		if r.all {
			device += "+"
		}
		return "run `firewall-cmd --permanent --zone=trusted --add-interface=" + printable.Shell(device) + " && firewall-cmd --reload`"
	}
	if c.Iptables() != "" {
		tool, chain := c.Iptables(), c.Name
		if c.Table.Name != "filter" {
			tool += " -t " + c.Table.Name
		} else if slices.Contains(c.Table.Chains(), "DOCKER-USER") {
			chain = "DOCKER-USER"
		}
		if !r.all {
			return fmt.Sprintf("run `%[1]s -I %[2]s -i %[3]s -o %[3]s -j ACCEPT`", tool, chain, printable.Shell(r.device))
		}
		return fmt.Sprintf("run `%[1]s -I %[2]s -i %[3]s+ -j ACCEPT; %[1]s -I %[2]s -o %[3]s+ -j ACCEPT`", tool, chain, printable.Shell(r.device))
	}
	if !r.all {
		return "run `" + acceptCommand(c, r.device, []string{"iifname", "oifname"}) + "`"
	}
	return "run `" + acceptCommand(c, r.device+"*", []string{"iifname"}, []string{"oifname"}) + "`"
}

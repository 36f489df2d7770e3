package nat

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/internal/printable"
)

// Obstacles lists the chains of other programs that drop packets which the host routes for containers, with remedies.
// overlayd cannot overrule them, because a packet has to pass all tables. It reads nftables and both kinds of iptables.
func Obstacles() ([]string, error) {
	const egress = "what containers send to the rest of the world"
	return findObstacles(remedy{device: DevicePrefix, all: true}, []class{
		{egress, packet{gateway: expr.MetaKeyIIFNAME, state: expr.CtStateBitNEW}},
		{egress, packet{gateway: expr.MetaKeyOIFNAME, state: expr.CtStateBitESTABLISHED}},
		{"what comes to published ports of containers", packet{gateway: expr.MetaKeyOIFNAME, state: expr.CtStateBitNEW, dnat: true}},
	})
}

// BridgeObstacles lists the chains of other programs that drop packets between the ports of a bridge of this host,
// with remedies. There are none unless br_netfilter passes the bridge's packets to the packet filter.
func BridgeObstacles(bridge string) ([]string, error) {
	if on, err := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-iptables"); err != nil || strings.TrimSpace(string(on)) == "0" {
		return nil, nil
	}
	return findObstacles(remedy{device: bridge}, []class{{"what passes between the ports of bridge " + bridge, packet{bridge: bridge, state: expr.CtStateBitNEW}}})
}

// class is a class of packets that must pass.
type class struct {
	description string
	packet
}

// Names of iptables.
const filterTable, forwardChain = "filter", "FORWARD"

// findObstacles describes each forward chain of another program that drops one of the classes.
func findObstacles(r remedy, classes []class) (out []string, err error) {
	conn, chains, err := nft.ListChains()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if !slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == tableName && strings.HasSuffix(c.Name, "_ports") }) {
		classes = slices.DeleteFunc(classes, func(c class) bool { return c.dnat }) // no port is published
	}
	check := func(f filter, c *nftables.Chain, table, suffix string) {
		for _, class := range classes {
			if fate, decided := f.follow(c.Name, &class.packet, 0); fate.Dropped || !decided && c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
				out = append(out, fmt.Sprintf("chain %s of %s drops %s: %s", c.Name, table, class.description, r.of(f, c, suffix)))
				return
			}
		}
	}
	families := []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}
	for _, c := range chains {
		routed := c.Table.Family == nftables.TableFamilyINet || slices.Contains(families, c.Table.Family)
		if routed && c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookForward && c.Table.Name != tableName {
			f, err := readFilter(conn, chains, c.Table)
			if err != nil {
				return nil, err
			}
			check(f, c, "the nftables table "+nft.FamilyName(c.Table.Family)+" "+c.Table.Name, "")
		}
	}
	for _, family := range families {
		f, err := readLegacy(family)
		if err != nil {
			return out, err
		}
		if f != nil {
			check(filter{chains: f}, &nftables.Chain{Name: forwardChain, Table: &nftables.Table{Name: filterTable, Family: family}}, tool(family, "-legacy"), "-legacy")
		}
	}
	return out, nil
}

func readFilter(conn *nft.Conn, chains []*nftables.Chain, t *nftables.Table) (f filter, err error) {
	f.chains = map[string][]*nftables.Rule{}
	for _, c := range chains {
		if c.Table.Name == t.Name && c.Table.Family == t.Family {
			if f.chains[c.Name], err = conn.GetRules(t, c); err != nil && !errors.Is(err, unix.ENOENT) {
				return f, fmt.Errorf("listing the rules of chain %s: %w", c.Name, err)
			}
		}
	}
	return f, nil
}

// remedy opens a chain for packets between the ports of the bridge device. With all, it opens it for packets from and to
// every device whose name begins with device.
type remedy struct {
	device string
	all    bool
}

// of returns the commands for a chain. suffix selects the kind of iptables that has made it.
func (r remedy) of(f filter, c *nftables.Chain, suffix string) string {
	if c.Table.Name == "firewalld" {
		device := r.device
		if r.all {
			device += "+"
		}
		return "run `firewall-cmd --permanent --zone=trusted --add-interface=" + printable.Shell(device) + " && firewall-cmd --reload`"
	}
	if c.Name == forwardChain && c.Table.Name == filterTable {
		chain := forwardChain
		if _, docker := f.chains["DOCKER-USER"]; docker {
			chain = "DOCKER-USER"
		}
		if !r.all {
			return fmt.Sprintf("run `%[1]s -I %[2]s -i %[3]s -o %[3]s -j ACCEPT`", tool(c.Table.Family, suffix), chain, printable.Shell(r.device))
		}
		return fmt.Sprintf("run `%[1]s -I %[2]s -i %[3]s+ -j ACCEPT; %[1]s -I %[2]s -o %[3]s+ -j ACCEPT`", tool(c.Table.Family, suffix), chain, printable.Shell(r.device))
	}
	if !r.all {
		return "run `" + acceptCommand(c, r.device, []string{"iifname", "oifname"}) + "`"
	}
	return "run `" + acceptCommand(c, r.device+"*", []string{"iifname"}, []string{"oifname"}) + "`"
}

// tool returns the iptables command for a family. It has no suffix if only one kind is installed.
func tool(f nftables.TableFamily, suffix string) string {
	name := "iptables"
	if f == nftables.TableFamilyIPv6 {
		name = "ip6tables"
	}
	if _, err := exec.LookPath(name + suffix); err != nil {
		return name
	}
	return name + suffix
}

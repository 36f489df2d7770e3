package nat

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/printable"
)

// Obstacles lists the rules of other programs that drop packets which the host routes for containers, with remedies.
// overlayd cannot overrule them, because a packet has to pass all tables. It knows rules of nftables and of both
// kinds of iptables.
func Obstacles() ([]string, error) {
	return forwarded(func(conn *nftables.Conn, chains []*nftables.Chain) (func(filter, *nftables.Chain) string, error) {
		open, err := publishes(conn, chains)
		return func(f filter, c *nftables.Chain) string { return f.drops(c, open) }, err
	}, remedy{device: DevicePrefix, all: true})
}

// BridgeObstacles lists the rules of other programs that drop packets between the ports of a bridge of this host,
// with remedies. There are none unless br_netfilter passes the bridge's packets to the packet filter.
func BridgeObstacles(bridge string) ([]string, error) {
	if !filtersBridges() {
		return nil, nil
	}
	return forwarded(func(*nftables.Conn, []*nftables.Chain) (func(filter, *nftables.Chain) string, error) {
		return func(f filter, c *nftables.Chain) string {
			if f.drop(c, packet{bridge: bridge, state: expr.CtStateBitNEW}) {
				return "what passes between the ports of bridge " + bridge
			}
			return ""
		}, nil
	}, remedy{device: bridge})
}

// filtersBridges reports whether br_netfilter is there and turned on for IPv4.
func filtersBridges() bool {
	on, err := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-iptables")
	return err == nil && strings.TrimSpace(string(on)) != "0"
}

// forwarded finds what the chains of other programs drop of the packets that this host forwards, and adds the remedy.
func forwarded(prepare func(*nftables.Conn, []*nftables.Chain) (func(filter, *nftables.Chain) string, error), r remedy) ([]string, error) {
	conn, err := open()
	if err != nil {
		return nil, err
	}
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("listing the chains of nftables: %w", err)
	}
	dropped, err := prepare(conn, chains)
	if err != nil {
		return nil, err
	}
	var out []string
	for _, c := range chains {
		if c.Hooknum == nil || *c.Hooknum != *nftables.ChainHookForward || c.Table.Name == tableName || !routes(c.Table.Family) {
			continue
		}
		f, err := readFilter(conn, chains, c)
		if err != nil {
			return nil, err
		}
		if what := dropped(f, c); what != "" {
			out = append(out, fmt.Sprintf("chain %s of the nftables table %s %s drops %s: %s", c.Name, familyName(c.Table.Family), c.Table.Name, what, r.of(f, c, "")))
		}
	}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		f, err := readLegacy(family)
		if err != nil {
			return out, err
		}
		c := &nftables.Chain{Name: forwardChain, Table: &nftables.Table{Name: filterTable, Family: family}}
		if what := dropped(f, c); what != "" {
			const suffix = "-legacy"
			out = append(out, fmt.Sprintf("chain %s of %s drops %s: %s", c.Name, tool(family, suffix), what, r.of(f, c, suffix)))
		}
	}
	return out, nil
}

// Names that iptables has given.
const (
	filterTable  = "filter"
	forwardChain = "FORWARD"
)

// publishes reports whether a port of the host leads to a container.
func publishes(conn *nftables.Conn, chains []*nftables.Chain) (bool, error) {
	for _, c := range chains {
		if c.Table.Name == tableName && c.Name == published {
			rules, err := conn.GetRules(c.Table, c)
			if err != nil && !errors.Is(err, unix.ENOENT) {
				return false, fmt.Errorf("listing the published ports: %w", err)
			}
			return len(rules) > 0, nil
		}
	}
	return false, nil
}

// routes reports whether tables of a family see routed packets.
func routes(f nftables.TableFamily) bool {
	return f == nftables.TableFamilyINet || f == nftables.TableFamilyIPv4 || f == nftables.TableFamilyIPv6
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	}
	return "inet"
}

func readFilter(conn *nftables.Conn, chains []*nftables.Chain, of *nftables.Chain) (filter, error) {
	f := filter{}
	for _, c := range chains {
		if c.Table.Name != of.Table.Name || c.Table.Family != of.Table.Family {
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, fmt.Errorf("listing the rules of chain %s: %w", c.Name, err)
		}
		f[c.Name] = rules
	}
	return f, nil
}

// remedy is what opens a chain: for what comes from or goes to all devices whose names begin with device, or for what passes between
// the ports of that one bridge.
type remedy struct {
	device string
	all    bool
}

// of returns the commands. suffix is that of the iptables that has made the chain, if there are two.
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
		if _, docker := f["DOCKER-USER"]; docker {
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

// tool is the iptables for a family. Where there is only one, it has no suffix.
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

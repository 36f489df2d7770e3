package fix

import (
	"fmt"
	"io/fs"
	"net/netip"
	"path"
	"strconv"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Link is a network interface.
type Link struct {
	Name  string
	Index int
}

var (
	networkFile    = lazyregexp.MustCompile(`(?m)^NETWORK_FILE="?(/[^"\n]+)`)
	connectionUUID = lazyregexp.MustCompile(`(?m)^connection-uuid=([0-9a-f-]+)$`)
)

// keep returns the commands that store a setting with the program that manages the link, or else the note. They reconfigure
// nothing, because that could interrupt traffic. name is that of the drop-in.
func (l Link) keep(root fs.FS, name string, networkd, networkManager []string, note string) Fix {
	index := strconv.Itoa(l.Index)
	if m := networkFile.FindStringSubmatch(read(root, "/run/systemd/netif/links/"+index)); m != nil {
		dir := "/etc/systemd/network/" + path.Base(m[1]) + ".d" // it also applies to a file in /run, as netplan generates it
		return Fix{Commands: []string{command("mkdir", "-p", dir), write(dir+"/overlayd-"+name+".conf", networkd...)}}
	}
	if m := connectionUUID.FindStringSubmatch(read(root, "/run/NetworkManager/devices/"+index)); m != nil && networkManager != nil {
		return Fix{Commands: []string{command(append([]string{"nmcli", "connection", "modify", m[1]}, networkManager...)...)}}
	}
	return Fix{Notes: []string{note}}
}

// RouteMTU returns the fix that limits the packets to one address. gateway is invalid for a neighbour.
func (l Link) RouteMTU(root fs.FS, to, gateway netip.Addr, size int) Fix {
	host, mtu := netip.PrefixFrom(to.WithZone(""), to.BitLen()).String(), strconv.Itoa(size)
	now := []string{"ip", "route", "replace", to.WithZone("").String()}
	section := []string{"[Route]", "Destination=" + host, "MTUBytes=" + mtu} // for systemd-networkd
	entry := host                                                            // for NetworkManager
	if gateway.IsValid() {
		now = append(now, "via", gateway.String())
		section = append(section, "Gateway="+gateway.String())
		entry += " " + gateway.String()
	}
	property := "+ipv6.routes"
	if to.Is4() {
		property = "+ipv4.routes"
	}
	const note = "add the route to the host's network configuration"
	persistent := l.keep(root, fmt.Sprint("route-", to.WithZone("")), section, []string{property, entry + " mtu=" + mtu}, note)
	return Fix{Commands: []string{command(append(now, "dev", l.Name, "mtu", mtu)...)}}.And(persistent)
}

// KeepMTU returns the fix that gives a tunnel device its MTU at boot. NetworkManager has no setting for that of VXLAN.
func (l Link) KeepMTU(root fs.FS, size int) Fix {
	note := fmt.Sprintf("give %s the MTU %d wherever it is created", l.Name, size)
	return l.keep(root, "mtu", []string{"[Link]", fmt.Sprint("MTUBytes=", size)}, nil, note)
}

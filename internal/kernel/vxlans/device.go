package vxlans

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// OwnPrefix begins the name or the alias of overlayd's own devices.
const OwnPrefix = "overlayd"

// Swarm is the Owner of the devices of Docker's overlay driver.
const Swarm = "Docker Swarm's overlay network"

// Family is the address family of a device's socket.
type Family uint8

// The families.
const (
	// Unknown means that the device has neither a local nor a remote address. It then uses IPv4, unless it was
	// created with the unspecified IPv6 address. The kernel does not report which.
	Unknown Family = iota
	IPv4
	IPv6
	// Both is the family of a device in external mode.
	Both
)

// Device is a VXLAN device of the kernel.
type Device struct {
	Name string
	// Index is the interface index in the device's own namespace.
	Index int
	// Elsewhere is true if the device is in another namespace than its socket.
	Elsewhere bool
	// Namespace is the ID that the namespace of such a device has here.
	Namespace int
	MTU       int
	// Up is true if the device is up. Only then does it have a socket, but it reserves its VNI either way.
	Up     bool
	Port   uint16
	VNI    uint32 // 0 in external mode
	Family Family
	// Flags names the receive flags that differ from the kernel's defaults, in the words of ip-link(8), such as
	// "external" or "gbp". Devices share a socket only if these flags are equal.
	Flags []string
	// Own is true for overlayd's devices.
	Own bool
	// Owner names the device's creator for messages: Swarm, "Flannel (vxlan device flannel.1)" or "vxlan device vx0".
	Owner string
}

// DefaultFlags reports whether the device has the kernel's default receive flags.
func (d Device) DefaultFlags() bool { return len(d.Flags) == 0 }

// Serves reports whether the device may have a socket in the address family of a.
func (d Device) Serves(a netip.Addr) bool {
	return d.Family == Unknown || d.Family == Both || (d.Family == IPv4) == a.Unmap().Is4()
}

// Others returns the devices on a UDP port that are not overlayd's.
func Others(devices []Device, port uint16) []Device {
	return slices.DeleteFunc(slices.Clone(devices), func(d Device) bool { return d.Own || d.Port != port })
}

// VNIs returns the VNIs of the devices, sorted and each of them once.
func VNIs(devices []Device) (vnis []uint32) {
	for _, d := range devices {
		vnis = append(vnis, d.VNI)
	}
	slices.Sort(vnis)
	return slices.Compact(vnis)
}

// Owners returns the owners of the devices, each of them once.
func Owners(devices []Device) []string {
	var owners []string
	for _, d := range devices {
		if !slices.Contains(owners, d.Owner) {
			owners = append(owners, d.Owner)
		}
	}
	return owners
}

// products maps the beginnings of well-known device names to the programs that create them.
var products = []struct{ prefix, name string }{
	{"flannel", "Flannel"},
	{"vxlan.calico", "Calico"},
	{"vxlan-v6.calico", "Calico"},
	{"cilium_vxlan", "Cilium"},
	{"vxlan_sys_", "Open vSwitch"},
}

// owner names the owner of d. Docker creates a device as vx-VNI-ID with ARP proxying and both miss notifications,
// which dockerOptions reports, and renames it to vxlanN when it moves it.
func owner(d Device, dockerOptions bool) string {
	device := "vxlan device " + printable.Line(d.Name)
	switch {
	case d.Own:
		return "overlayd (" + device + ")"
	case dockerOptions && (strings.HasPrefix(d.Name, "vx-") || d.Elsewhere && strings.HasPrefix(d.Name, "vxlan")):
		return Swarm
	}
	if d.Elsewhere {
		device += " in another network namespace"
	}
	for _, p := range products {
		if strings.HasPrefix(d.Name, p.prefix) {
			return p.name + " (" + device + ")"
		}
	}
	return device
}

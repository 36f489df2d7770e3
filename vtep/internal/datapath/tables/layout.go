package tables

import (
	"net/netip"
	"unsafe"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

// The keys and values of the maps. Numbers are in host byte order.

// Sizes of the maps, for all networks together. Traffic without an entry takes the slow path.
const (
	maxNetworks  = 1 << 12
	maxStations  = 1 << 17
	maxLearned   = maxStations / 2 // a flood of MAC addresses leaves room for registered stations
	maxAddresses = 1 << 18
	maxPods      = 1 << 13
	maxPermits   = 1 << 16
	maxMembers   = 1 << 17
	maxPeers     = 1 << 13
	maxSources   = 1 << 15
	maxLocals    = 1 << 10
	maxLeases    = 2 * maxMembers

	sourcePorts = 16 // a power of two
)

// network is the value for a VNI.
type network struct {
	Flags  uint32
	Device uint32 // index of the transit veth on the host, or of a host TAP
	TAP    uint32 // its index
	MTU    uint32
	MSS    uint32 // limit that the operator has set, or noLimit
	MAC    addr.MAC
	_      [2]byte
}

const noLimit = 1<<16 - 1

// Flags of a network.
const (
	isolated = 1 << iota
	learning
	nested   // nested VXLAN is allowed
	onHost   // the TAP is an interface of the host
	tapDown  // and it is not up
	complete // the maps hold all its stations and addresses
)

const (
	networkFlags  = int16(unsafe.Offsetof(network{}.Flags))
	networkDevice = int16(unsafe.Offsetof(network{}.Device))
	networkTAP    = int16(unsafe.Offsetof(network{}.TAP))
	networkMTU    = int16(unsafe.Offsetof(network{}.MTU))
	networkMSS    = int16(unsafe.Offsetof(network{}.MSS))
	networkMAC    = int16(unsafe.Offsetof(network{}.MAC))
)

type stationKey struct {
	VNI uint32
	MAC addr.MAC
	_   [2]byte
}

type station struct {
	Peer  uint32 // its fdb.VTEPID plus 1, or local
	Port  uint32 // index of a local station's port; 0 = deliver through the TAP
	Flags uint32
	Seen  uint32 // when it last sent, in ticks (see tickShift); the programs write it on learning networks
}

const local = 0

// Flags of a station.
const (
	sharedGateway = 1 << iota // every host has this MAC address, so it must not send to other hosts
	router                    // after NAT, it may forward packets addressed to its own IP address
)

const (
	stationPeer  = int16(unsafe.Offsetof(station{}.Peer))
	stationPort  = int16(unsafe.Offsetof(station{}.Port))
	stationFlags = int16(unsafe.Offsetof(station{}.Flags))
	stationSeen  = int16(unsafe.Offsetof(station{}.Seen))
)

// addressKey names an inner address. Its value is the owner, or for a pod the station that routes to it.
type addressKey struct {
	VNI uint32
	IP  [16]byte // IPv4 is mapped into IPv6
}

type owner struct {
	MAC addr.MAC
	_   [2]byte
}

// permitKey is an LPM trie key. With a zero MAC it holds sources that routers must not forward.
type permitKey struct {
	Bits uint32 // length of the prefix, from VNI on
	VNI  uint32
	MAC  addr.MAC
	Six  uint16 // 1 for IPv6
	IP   [16]byte
}

// Lengths of a permitKey: up to the MAC, and whole.
const permitStationBits, permitBits = 8 * (4 + 6), 8 * (4 + 6 + 2 + 16)

// Values for a permitKey.
const (
	permitAddress uint32 = iota
	permitRouter
	permitRefused
)

type memberKey struct{ VNI, Peer uint32 }

// peer holds the encapsulation parameters for a VTEP. Its key is station.Peer.
type peer struct {
	Device uint32 // index of the underlay device
	MaxIP  uint32 // longest inner IP packet that the path carries
	NoGSO  uint32 // 1: the workers segment GSO packets
	Filter Filter
	Sum    uint32 // of the 16-bit words of the outer IPv4 header below
	Ports  [sourcePorts]uint16
	Six    uint16 // 1: the outer header is IPv6
	// Header lacks lengths, traffic class, checksum, source port and VNI.
	Header [header.EthernetLen + header.IPv6Len + header.UDPLen + header.VXLANLen]byte
}

const (
	peerDevice = int16(unsafe.Offsetof(peer{}.Device))
	peerMaxIP  = int16(unsafe.Offsetof(peer{}.MaxIP))
	peerNoGSO  = int16(unsafe.Offsetof(peer{}.NoGSO))
	peerFilter = int16(unsafe.Offsetof(peer{}.Filter))
	peerSum    = int16(unsafe.Offsetof(peer{}.Sum))
	peerPorts  = int16(unsafe.Offsetof(peer{}.Ports))
	peerSix    = int16(unsafe.Offsetof(peer{}.Six))
	peerHeader = int16(unsafe.Offsetof(peer{}.Header))
)

// source is the value for an outer source address.
type source struct {
	Peer, MaxIP uint32
	Filter      Filter
	VPN         uint32 // index of the device without an Ethernet header that leads to the peer; 0 = an Ethernet device does
}

const sourcePeer, sourceMaxIP, sourceFilter, sourceVPN = 0, 4, 8, 12

// leaseKey names the datagrams of one network, peer and direction. Its value is one of the states below.
type leaseKey struct {
	VNI, Peer uint32
	Source    outerAddr // of incoming datagrams; zero for outgoing ones
}

const (
	leaseValid   uint32 = iota
	leaseDue            // it holds only while the programs are headless
	leaseMetered        // the same, and datagrams do not make it valid
)

// outerAddr is an underlay address. IPv4 addresses are padded with leading zeros.
type outerAddr [16]byte

// outerAddrOf converts a. ok is false for an IPv6 address in ::/96, which would collide with an IPv4 address.
func outerAddrOf(a netip.Addr) (o outerAddr, ok bool) {
	copy(o[len(o)-a.BitLen()/8:], a.AsSlice())
	return o, a.Is4() || a.Is6() && [12]byte(o[:]) != [12]byte{}
}

// traffic counts wire frames: a superframe counts as its segments.
type traffic struct{ Frames, Bytes uint64 }

// counts holds the per-CPU counters of a network or a peer. A peer has only Out and In.
type counts struct{ Out, In, Answered, LostOut, LostIn traffic }

const (
	countOut      = int16(unsafe.Offsetof(counts{}.Out))
	countIn       = int16(unsafe.Offsetof(counts{}.In))
	countAnswered = int16(unsafe.Offsetof(counts{}.Answered))
	countLostOut  = int16(unsafe.Offsetof(counts{}.LostOut))
	countLostIn   = int16(unsafe.Offsetof(counts{}.LostIn))
)

// family is what differs between IPv4 and IPv6 as the outer protocol.
type family struct {
	six       bool
	etherType uint16
	ipLen     int16 // of the outer IP header
	source    int16 // offset of the source address in it; the destination follows
	size      int16 // of an address
}

var (
	over4 = family{etherType: header.EtherTypeIPv4, ipLen: header.IPv4MinLen, source: 12, size: 4}
	over6 = family{six: true, etherType: header.EtherTypeIPv6, ipLen: header.IPv6Len, source: 8, size: 16}
)

// encap returns the encapsulation overhead in bytes.
func (f family) encap() int16 { return header.EthernetLen + f.ipLen + header.UDPLen + header.VXLANLen }

func (f family) other() family {
	if f.six {
		return over4
	}
	return over6
}

func familyOf(a netip.Addr) family {
	if a.Is4() {
		return over4
	}
	return over6
}

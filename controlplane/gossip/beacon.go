package gossip

import (
	"encoding/hex"
	"errors"
	"net"
	"net/netip"
)

// partBeacon begins a packet that holds only the sender's ID. memberlist has no such type, and releases before 0.5.0 drop the packet.
const partBeacon = 0xb0

// SendBeacon tells all nodes on the link of an interface that this node is at an address of that interface. They call Config.Beacon
// if they have the same gossip port and the key. Routers do not forward the packet.
func (g *Gossip) SendBeacon(device string, from netip.Addr) error {
	sealed, err := g.keys.Load().sealPacket(g.cluster, append([]byte{partBeacon}, g.id[:]...))
	if err != nil {
		return err
	}
	everyone := netip.IPv6LinkLocalAllNodes().WithZone(device)
	if from.Is4() {
		everyone = netip.AddrFrom4([4]byte{255, 255, 255, 255}) // it leaves by the interface of its source, whatever the routes say
	}
	conn, err := net.ListenUDP(network("udp", from), net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0)))
	if err != nil {
		return err
	}
	_, err = conn.WriteToUDPAddrPort(sealed, netip.AddrPortFrom(everyone, g.cfg.Advertise.Port()))
	return errors.Join(err, conn.Close())
}

// beaconSender returns the node ID in a decrypted packet, or "" if the packet is no beacon.
func beaconSender(plain []byte) string {
	const idLen = 8
	if len(plain) != 1+idLen || plain[0] != partBeacon {
		return ""
	}
	return hex.EncodeToString(plain[1:])
}

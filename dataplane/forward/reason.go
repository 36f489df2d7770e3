package forward

// DropReason says why a frame was dropped. There is one counter for each in every network, and one set
// for datagrams that cannot be attributed to a network.
type DropReason uint8

// The drop reasons, by stage. Stages return NotDropped for a frame that passes.
// A new reason goes last, so that the others keep their values.
const (
	NotDropped DropReason = iota

	// Outer datagram.
	VXLANTruncated // shorter than a VXLAN header and an Ethernet header
	VXLANBadFlags  // the I flag is not set (RFC 7348, section 5)
	VXLANBadTrain  // a GRO train whose inner lengths contradict its stride
	VNIUnknown     // no network here has this VNI
	VTEPUnknown    // the outer source is not a member VTEP of this network
	SealUnknown    // encrypted with an unknown key
	SealForged     // encrypted datagram that failed authentication
	SealReplayed   // encrypted datagram that is a duplicate or older than the replay window
	SealMissing    // unencrypted datagram for an encrypted network
	SealUnexpected // encrypted datagram for an unencrypted network
	ECNBroken      // congestion mark on a flow without ECN (RFC 6040, section 4.2)

	// Inner frame.
	FrameRunt      // shorter than its own Ethernet, VLAN, ARP, IP, TCP or UDP header
	FrameBadLength // an inner length field that contradicts the frame
	FrameBadSource // source MAC is a group address or zero
	IPBadHeader    // invalid version, header length or header checksum
	IPBadOption    // malformed IP option or extension header, or source routing
	IPBadFragment  // fragment that cannot be part of a valid packet (RFC 1858, RFC 3128)
	TCPBadOption   // options overrun the header
	NestedVXLAN    // VXLAN inside VXLAN, on a network that does not allow it
	BadChecksum    // inner TCP or UDP checksum is wrong
	SourceSpoofed  // source MAC is registered behind another VTEP, or is ours
	BadOffload     // virtio-net header that contradicts the frame
	GSOUnsupported // superframe of a kind that cannot be segmented

	// Inner frame on an isolated network.
	SourceMACUnknown // source MAC is not registered
	ProtocolRefused  // tagged, or neither ARP nor IP, so the source cannot be verified
	SourceIPSpoofed  // source IP address is not registered for the source MAC
	ARPSpoofed       // ARP sender fields do not match the frame's source
	NDSpoofed        // link-layer or target address in a neighbour discovery message is not the sender's
	RogueRouter      // router advertisement or redirect
	RogueDHCP        // message to a DHCP client
	NeighborUnknown  // ARP request or neighbor solicitation for an unregistered address

	// Routed by the host, into or out of a network.
	OtherNetwork   // from one network to another
	MetadataClosed // to the metadata service of a cloud
	NotPublished   // from outside, to a port that is not published

	// Destination.
	DestinationLocal   // the local bridge has already delivered the frame
	DestinationUnknown // isolated network: the destination MAC is not registered, or not here
	NoPeers            // flooded on a network without peers
	BUMRateLimited     // over the network's flood rate
	ExceedsPathMTU     // does not fit the path to the VTEP, or the receiver's bridge
	SealNoKey          // encrypted network: no key for the VTEP

	// Rejected by the kernel.
	SendNoBuffer    // ENOBUFS, or EAGAIN: the socket's buffer is full
	SendDenied      // EPERM, EACCES: denied by a firewall rule
	SendUnreachable // ENETUNREACH, EHOSTUNREACH, ENETDOWN, EADDRNOTAVAIL
	SendTooBig      // EMSGSIZE: the underlay's MTU shrank
	SendFailed      // any other send error
	TAPDown         // the TAP is not up
	TAPFull         // the TAP's queue is full
	TAPRejected     // any other TAP write error

	// Routed by the host, continued.
	LoopbackClosed   // from a container, to or from 127.0.0.0/8
	ConntrackInvalid // from a container, without a conntrack entry, so it cannot be masqueraded
	VXLANPortClosed  // from a container, to the VXLAN port of a node

	// Not handed to the kernel.
	SendOutsideUnderlay // the route leaves the allowed underlay
	QueueDelay          // congestion signal to a flow without ECN that keeps a standing queue in a worker

	// Denied by network policy.
	PolicyIngress // by the destination's policies
	PolicyEgress  // by the source's policies

	// Relayed or split datagrams.
	RelayRefused // this host or the sender is not a relay, or one end is not a node
	RelayNoPath  // this relay has no direct path to the destination
	PieceMissing // not all pieces of a split datagram arrived

	VPNLoop // between hosts, from or to a port of the VPN that carries the underlay

	// On the TLS connection between a node and a hub.
	TLSQueueFull    // its queue is full, at either end
	TLSNoConnection // there is none

	NumReasons // number of reasons; not a reason itself
)

package forward

// reasons holds the name and help text of each DropReason.
var reasons = [NumReasons]struct{ name, help string }{
	NotDropped: {
		"none",
		"Not dropped.",
	},
	VXLANTruncated: {
		"vxlan_truncated",
		"Datagram too short for a VXLAN header and an Ethernet frame: something else sends to this port.",
	},
	VXLANBadFlags: {
		"vxlan_bad_flags",
		"VXLAN header without the I flag: something else, or another VXLAN dialect, sends to this port.",
	},
	VXLANBadTrain: {
		"vxlan_bad_train",
		"UDP GRO batch with inconsistent lengths: a few can occur when bulk TCP pauses. " +
			"Many indicate a driver bug, so try --disable udp-gro.",
	},
	VNIUnknown: {
		"vni_unknown",
		"No network on this host has this VNI: the sender has a network that this host lacks.",
	},
	VTEPUnknown: {
		"vtep_unknown",
		"The sender is not a peer of this network: add its address to peers if it should be, or look for SNAT on the path.",
	},
	SealUnknown: {
		"seal_unknown",
		"Datagram encrypted with an unknown key: this host's daemon restarted, or the sender was removed from the cluster. " +
			"The sender is notified and requests a new key.",
	},
	SealForged: {
		"seal_forged",
		"Encrypted datagram that failed authentication: corruption in transit, or a forgery.",
	},
	SealReplayed: {
		"seal_replayed",
		"Encrypted datagram that is a duplicate, or thousands of datagrams late: " +
			"the underlay duplicates packets, or an attacker replays them.",
	},
	SealMissing: {
		"seal_missing",
		"Unencrypted datagram for an encrypted network: the sender does not encrypt this network, or the datagram is forged.",
	},
	SealUnexpected: {
		"seal_unexpected",
		"Encrypted datagram for a network that is not encrypted: " +
			"the sender has it configured as encrypted, or has not yet learned of a new network.",
	},
	ECNBroken: {
		"ecn_broken",
		"A router marked congestion on a flow without ECN (RFC 6040): the underlay is misconfigured.",
	},
	FrameRunt: {
		"frame_runt",
		"Frame shorter than its own headers: a broken or hostile sender.",
	},
	FrameBadLength: {
		"frame_bad_length",
		"A length in the inner headers contradicts the frame: a broken or hostile sender, or a driver's faulty offload.",
	},
	FrameBadSource: {
		"frame_bad_source",
		"Source MAC is zero or a group address: a broken or hostile sender.",
	},
	IPBadHeader: {
		"ip_bad_header",
		"Inner IP header with a wrong version, header length or checksum.",
	},
	IPBadOption: {
		"ip_bad_option",
		"Malformed inner IP option or extension header, or a source route.",
	},
	IPBadFragment: {
		"ip_bad_fragment",
		"Inner IP fragment that cannot belong to a valid packet: an evasion attempt (RFC 1858).",
	},
	TCPBadOption: {
		"tcp_bad_option",
		"Inner TCP options longer than their header.",
	},
	NestedVXLAN: {
		"nested_vxlan",
		"VXLAN inside VXLAN: a routing loop, or an overlay inside this one; allow_nested lets the latter pass.",
	},
	BadChecksum: {
		"bad_checksum",
		"Inner TCP or UDP checksum is wrong: corruption in transit, or a driver's faulty checksum offload.",
	},
	SourceSpoofed: {
		"source_spoofed",
		"The source MAC belongs to another container or host: a loop, a cloned machine, or spoofing. " +
			"If the sender may use it, permit that with `overlayctl endpoint update --allow-mac`.",
	},
	BadOffload: {
		"bad_offload",
		"Offload header that contradicts its frame: a broken or hostile program writes to the interface.",
	},
	GSOUnsupported: {
		"gso_unsupported",
		"GSO packet of a type that cannot be segmented.",
	},
	SourceMACUnknown: {
		"source_mac_unknown",
		"Isolated network: the source MAC is not registered. " +
			"If it belongs to a macvlan, bridge or virtual machine inside a container, " +
			"permit it with `overlayctl endpoint update --allow-mac`, or attach it as a separate endpoint. " +
			"Other causes are spoofing, a removed endpoint, or a host that receives no updates.",
	},
	ProtocolRefused: {
		"protocol_refused",
		"Isolated network: the frame has a VLAN tag or is neither ARP nor IP, so overlayd cannot verify its sender.",
	},
	SourceIPSpoofed: {
		"source_ip_spoofed",
		"Isolated network: the source IP address is not registered for the source MAC: " +
			"spoofing, or an address set by hand or by DHCP. " +
			"Permit a floating address with `overlayctl endpoint update --allow-address`, " +
			"and a gateway that forwards for others with `--router`.",
	},
	ARPSpoofed: {
		"arp_spoofed",
		"Isolated network: an ARP packet claims an address that its sender does not have: spoofing, or an address set by hand. " +
			"Permit a floating address with `overlayctl endpoint update --allow-address`.",
	},
	NDSpoofed: {
		"nd_spoofed",
		"Isolated network: a neighbour discovery message is malformed, or claims an address that its sender does not have: " +
			"spoofing, or an address set by hand. Permit a floating address with `overlayctl endpoint update --allow-address`.",
	},
	RogueRouter: {
		"rogue_router",
		"Isolated network: IPv6 router advertisement or redirect from an endpoint; only the cluster sets routes.",
	},
	RogueDHCP: {
		"rogue_dhcp",
		"Isolated network: DHCP server message that does not leave by the gateway; only the cluster assigns addresses.",
	},
	NeighborUnknown: {
		"neighbor_unknown",
		"Isolated network: ARP or neighbour discovery for an address that is not registered, even after two seconds: " +
			"a scan, or a removed endpoint.",
	},
	OtherNetwork: {
		"other_network",
		"A container sent to another network through the host: networks are isolated from each other. " +
			"Publish a port, or attach the container to both.",
	},
	MetadataClosed: {
		"metadata_closed",
		"A container sent to the cloud metadata service: " +
			"this is blocked, because the service would treat the container as this host.",
	},
	NotPublished: {
		"not_published",
		"External traffic through the host to a container port that is not published: publish the port.",
	},
	DestinationLocal: {
		"destination_local",
		"The host's own bridge has already delivered the frame, or the frame comes from the gateway on that bridge: " +
			"nothing is wrong.",
	},
	DestinationUnknown: {
		"destination_unknown",
		"Isolated network: the destination MAC is not registered, or not on this host: the endpoint was removed or has moved.",
	},
	BUMRateLimited: {
		"bum_rate_limited",
		"Broadcast, unknown unicast and multicast frames exceed the network's flood rate: " +
			"a loop, a storm, or heavy multicast traffic. " +
			"For the latter, raise the limit with `overlayctl network update NETWORK --flood-rate`.",
	},
	NoPeers: {
		"no_peers",
		"Nowhere to send it: the network has no peers. " +
			"On an encrypted network, also the announcement of a registered container while no peer has a key.",
	},
	ExceedsPathMTU: {
		"exceeds_path_mtu",
		"Frame too large for the path to its VTEP or for the MTU of the receiving host, and impossible to segment or fragment: " +
			"the sender's MTU is too large. It gets an ICMP error, unless the frame was flooded.",
	},
	SealNoKey: {
		"seal_no_key",
		"Encrypted network: there is no key for the destination host. " +
			"Hosts exchange keys over the control port; see the log if this persists.",
	},
	SendNoBuffer: {
		"send_no_buffer",
		"The kernel had no buffer space to send (ENOBUFS): the underlay device is slower than the traffic.",
	},
	SendDenied: {
		"send_denied",
		"A local firewall rule refused the datagram (EPERM): allow UDP to the VXLAN port.",
	},
	SendUnreachable: {
		"send_unreachable",
		"No route to the VTEP, or its network is down.",
	},
	SendOutsideUnderlay: {
		"send_outside_underlay",
		"The route to the VTEP leaves the allowed underlay, as it does while a VPN is down: overlayctl doctor names the interface.",
	},
	QueueDelay: {
		"queue_delay",
		"A flow without ECN sends faster than overlayd's workers forward, and this drop tells it to slow down (CoDel): " +
			"normal for bulk TCP on an encrypted network. With net.ipv4.tcp_ecn=1 in the container, packets are marked instead.",
	},
	SendTooBig: {
		"send_too_big",
		"Datagram larger than the underlay device's MTU (EMSGSIZE): the MTU was just lowered.",
	},
	SendFailed: {
		"send_failed",
		"The kernel refused the datagram for another reason; the log has the error.",
	},
	TAPDown: {
		"tap_down",
		"The TAP is down: run ip link set DEVICE up.",
	},
	TAPFull: {
		"tap_full",
		"The kernel had no buffer space for a frame written to the TAP.",
	},
	TAPRejected: {
		"tap_rejected",
		"The kernel refused the frame at the TAP; the log has the error.",
	},
	LoopbackClosed: {
		"loopback_closed",
		"A container sent a packet to or from 127.0.0.0/8: containers may not use the host's loopback addresses.",
	},
	ConntrackInvalid: {
		"conntrack_invalid",
		"Egress packet that is invalid or untracked in conntrack, so it cannot be masqueraded: " +
			"usually a late FIN or RST, which is harmless.",
	},
	VXLANPortClosed: {
		"vxlan_port_closed",
		"A container sent a datagram to the VXLAN port of a node, which would take it for this host's. " +
			"With nodes behind NAT, the same holds for a datagram from that port. " +
			"A tunnel of containers needs another port, or the addresses of a network.",
	},
	VPNLoop: {
		"vpn_loop",
		"The VPN that carries the underlay tried the overlay as its own path. It keeps its other paths. " +
			"While the VPN's ports are unknown, this includes all UDP between the hosts' addresses on the networks.",
	},
	PolicyIngress: {
		"policy_ingress",
		"A network policy isolates the destination, and none allows this connection: " +
			"`overlayctl policy denials` lists the packets and the policies.",
	},
	PolicyEgress: {
		"policy_egress",
		"A network policy isolates the source, and none allows this connection: " +
			"`overlayctl policy denials` lists the packets and the policies.",
	},
	RelayRefused: {
		"relay_refused",
		"Relayed datagram from or for a host that is not a node, or through a node that is not a relay: " +
			"a few occur when a node is removed, changes its address, or stops relaying.",
	},
	RelayNoPath: {
		"relay_no_path",
		"This relay has no direct path to the destination: that node is down, or cannot reach this host's VXLAN port.",
	},
	PieceMissing: {
		"piece_missing",
		"A datagram was split for a narrow or relayed path, and one of its pieces did not arrive: the underlay loses packets.",
	},
	TLSQueueFull: {
		"tls_queue_full",
		"A TLS connection carries the traffic to or from a hub, and is slower than the senders: open the VXLAN port for UDP.",
	},
	TLSNoConnection: {
		"tls_no_connection",
		"A TLS connection has carried the traffic to or from a hub, and has ended: one of the two nodes is down, or is connecting again.",
	},
}

// String returns the stable snake_case name that metrics and listings use.
func (r DropReason) String() string {
	if r >= NumReasons {
		return "unknown"
	}
	return reasons[r].name
}

// Help explains the reason to an operator and suggests a fix.
func (r DropReason) Help() string {
	if r >= NumReasons {
		return ""
	}
	return reasons[r].help
}

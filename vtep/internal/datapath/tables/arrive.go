package tables

// The program overlayd_arrive runs at the ingress of each uplink. It has the code once for each outer family. steps.go has the steps
// that it shares with other programs, and package steer those named steer_*.
//
//	steer_divert(skb);                                   // ends the program for frames of other VXLAN devices
//	if (!is_vxlan_for_this_host(skb))
//		goto next;
//	if (!parse(inner))
//		goto count;
//	gate = arrive_gates[hash(saddr, sport, vni)];
//	net = networks[vni], from = sources[saddr] ?: sources[saddr, sport];
//	if (!net || !from || !members[vni, from->peer] || from->vpn != (raw_ip ? skb->ifindex : 0))
//		goto slow;
//	steer_bulk(skb);
//	if (!kind_allowed() || !has_lease() || !outer_lengths_and_ecn_ok())
//		goto slow;
//	if (!is_behind(src_mac, from->peer) || !owns(src_mac, src_ip))
//		goto slow;
//	to = stations[vni, dst_mac];
//	if (!can_receive(to) || (alive && keeps_tunnel_gso_type(skb) && may_route(to, dst_ip)))
//		goto slow;
//	if (!alive && is_udp_gso_batch(skb))
//		return redirect(transit_veth);               // that segments it; each piece returns by overlayd_uplink
//	if (!well_formed() || !fits(net->mtu) || !mss_ok())
//		goto slow;
//	if (!alive && keeps_tunnel_gso_type(skb) && is_udp(inner))
//		return redirect(transit_veth);
//	if (gate_closed() || !decapsulate(skb))
//		goto slow;
//	if (net->on_host)
//		return redirect(tap, INGRESS);
//	skb->mark = to->mark && !capturing ? to->mark : tap | TAP; // its port, or policy_port | TAP if it needs the bridge
//	return redirect_peer(transit_veth);                  // to overlayd_down
//	slow:
//	if (alive && is_plain(inner))
//		gate->slow += length;
//	count:
//	count_reason(skb);                                   // the check that has failed; see reasons.go
//	next:
//	steer_assign(skb);                                   // to a worker's socket
//	return NEXT;

import (
	"github.com/cilium/ebpf/asm"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
)

// bulkFrom is the length from which a datagram with TCP inside counts as bulk traffic; see steer.Port.Bulk.
const bulkFrom = 1000

// entrance is the kind of device on which a variant of the program runs.
type entrance int

const (
	fromEthernet entrance = iota
	fromVPN               // WireGuard or tun: packets have no Ethernet header
	fromTransit           // the transit veth has segmented a UDP GSO batch, whose datagrams can no longer go to the workers
)

func (t *Tables) arriveProgram(from entrance) *program {
	p := t.newProgram()
	p.RawIP = from == fromVPN
	if from != fromTransit {
		t.cfg.Steer.Divert(&p.Program, t.stations.m)
	}
	p.Field(asm.R1, bpf.SkbProtocol)
	p.Add(asm.JEq.Imm(asm.R1, int32(bpf.Swap16(header.EtherTypeIPv6)), "ipv6"))
	p.Include(&t.arriveOver(over4, from).Program, " over IPv4")
	p.At("ipv6")
	p.Include(&t.arriveOver(over6, from).Program, " over IPv6")
	return p
}

func (t *Tables) arriveOver(f family, from entrance) *program {
	p, split := &program{t: t}, from == fromTransit
	p.RawIP = from == fromVPN
	vxlan := p.IPOffset() + f.ipLen + header.UDPLen
	inner := vxlan + header.VXLANLen + header.EthernetLen
	unparsed, wrongLength := "unparsed", "wrong length"
	if split { // it drops what it cannot deliver
		p.uncounted, unparsed, wrongLength = "slow", "next", "slow"
	} else {
		p.Field(asm.R1, bpf.SkbPktType)
		p.Field(asm.R2, bpf.SkbVLAN)
		p.Add(asm.JNE.Imm(asm.R1, packetHost, "next"), asm.JNE.Imm(asm.R2, 0, "next"))
	}
	p.parseOuter(f, "next")
	p.parse(inner, unparsed)
	p.hashOuter(f)
	p.findGate(t.arriveGates.m, "next")
	if split { // a daemon may have started since a headless program sent the batch to the transit veth
		p.Add(asm.LoadMapPtr(asm.R1, t.anchors.FD())) // only so that Evict finds the map by this program
		p.set(headlessAt, 1)
		p.Lookup(t.networks.m, vniAt, "slow")
		p.Add(asm.Mov.Reg(netReg, asm.R0))
	} else {
		p.readHeartbeat()
		p.findNetwork(p.slow(slowpath.NotAttached))
	}
	p.findSource(f, p.slow(slowpath.Peer))
	if !split {
		p.checkDevice(p.slow(slowpath.OtherDevice))
		p.noteBulk(f)
	}
	p.checkKind()
	p.checkLease(sourceFilter, func() {
		p.takeOuter(f, f.source)
		p.Move(leaseSourceAt, keyAt, 16)
	}, p.slow(slowpath.Firewall))
	if split {
		p.readHeartbeat()
	}
	p.checkOuter(f, p.slow(slowpath.Malformed), p.slow(slowpath.ECN))
	p.checkUnicast(p.slow(slowpath.Source))
	p.checkRemoteSender(p.slow(slowpath.Source))
	p.findReceiver(p.slow(slowpath.Destination))
	if !split { // only if its first frame can be delivered: the socket may keep other batches for the next daemon
		p.splitBatch(f, inner)
	}
	p.checkWellFormed(inner, wrongLength)
	p.load(asm.R4, netReg, networkMTU)
	p.checkSize(inner, p.slow(slowpath.Oversized))
	p.load(asm.R4, heldReg, sourceMaxIP)
	p.checkMSS(p.slow(slowpath.MSS))
	if !split {
		p.splitInnerUDP(f)
		p.checkGate(p.slow(slowpath.Ordering))
	}
	p.decapsulate(f, p.slow(slowpath.KernelRefused))
	p.countForwarded(countIn)
	if split { // the transit veth has marked the packet PACKET_OTHERHOST
		p.Add(asm.Mov.Reg(asm.R1, ctx), asm.Mov.Imm(asm.R2, packetHost), asm.FnSkbChangeType.Call())
	}
	p.deliver()

	if split {
		p.At("slow")
		p.set(framesAt, 1)
		p.set(bytesAt, 0)
		p.dropLost(countLostIn)
		p.At("next")
		p.Return(bpf.Drop)
		return p
	}
	p.dropLost(countLostIn)
	p.At(wrongLength) // a batch is longer than its first frame
	p.Field(asm.R1, bpf.SkbGSOSize)
	p.Add(asm.JNE.Imm(asm.R1, 0, p.slow(slowpath.Batch)))
	p.Jump(p.slow(slowpath.Malformed))
	p.noteReasons()
	p.At("slow")
	p.Field(asm.R3, bpf.SkbLen) // gates count bytes here, which segmentation does not change
	p.Add(asm.Sub.Imm(asm.R3, int32(vxlan)))
	p.countSlow()
	p.countReason(reasonsIn, func(fail string) {
		p.lookUpSource(f, fail)
		p.load(asm.R1, asm.R0, sourcePeer)
	})
	p.At("next")
	t.cfg.Steer.Assign(&p.Program)
	p.Return(bpf.Next)
	return p
}

// parseOuter reads the outer headers and the inner Ethernet header. It jumps to fail unless the packet is VXLAN for this host,
// without fragments, options or extension headers.
func (p *program) parseOuter(f family, fail string) {
	const ip = outerIPAt
	udp := ip + f.ipLen
	vxlan := udp + header.UDPLen
	p.Read(0, ip-p.IPOffset(), p.IPOffset()+f.encap(), fail)
	p.GetBE(asm.R1, udp+2, asm.Half)
	p.Add(asm.JNE.Imm(asm.R1, int32(p.t.cfg.Port), fail))
	p.Get(asm.R1, ip, asm.Byte)
	if f.six {
		p.Get(asm.R2, ip+6, asm.Byte)
		p.Add(asm.RSh.Imm(asm.R1, 4), asm.JNE.Imm(asm.R1, 6, fail), asm.JNE.Imm(asm.R2, int32(header.ProtoUDP), fail))
		for _, at := range []int16{ip + 8, ip + 24} { // an address in ::/64 could find the entry of an IPv4 source
			p.Get(asm.R1, at, asm.DWord)
			p.Add(asm.JEq.Imm(asm.R1, 0, fail))
		}
	} else {
		p.Get(asm.R2, ip+9, asm.Byte)
		p.GetBE(asm.R3, ip+6, asm.Half)
		p.Add(asm.JNE.Imm(asm.R1, 0x45, fail), asm.JNE.Imm(asm.R2, int32(header.ProtoUDP), fail), asm.JSet.Imm(asm.R3, fragmentBits4, fail))
		if p.RawIP {
			p.Field(asm.R1, bpf.SkbProtocol)
			p.Add(asm.JNE.Imm(asm.R1, int32(bpf.Swap16(f.etherType)), fail))
		} else {
			p.Expect(outerAt+12, []byte{8, 0}, fail)
		}
		p.checkIPv4Sum(ip, fail)
	}
	p.Expect(vxlan, []byte{header.VXLANFlagVNI, 0, 0, 0}, fail)
	p.GetBE(asm.R1, vxlan+4, asm.Word)
	p.Add(asm.JSet.Imm(asm.R1, 0xff, fail), asm.RSh.Imm(asm.R1, 8))
	p.put(vniAt, asm.R1)
	p.takeOuter(f, f.source+f.size)
	p.Lookup(p.t.locals.m, keyAt, fail)
	p.Move(ethAt, vxlan+header.VXLANLen, header.EthernetLen)
}

// takeOuter copies the address at an offset of the outer IP header to keyAt, as an outerAddr.
func (p *program) takeOuter(f family, offset int16) {
	p.Zero(keyAt, 16-f.size)
	p.Move(keyAt+16-f.size, outerIPAt+offset, f.size)
}

// lookUpSource makes R0 point to the entry of the outer source address, or else to that of its address and port.
func (p *program) lookUpSource(f family, fail string) {
	p.takeOuter(f, f.source)
	if f.six {
		p.Lookup(p.t.sources.m, keyAt, fail)
		return
	}
	p.Block(func(found string) {
		p.Block(func(behindNAT string) {
			p.Lookup(p.t.sources.m, keyAt, behindNAT)
			p.Jump(found)
		})
		p.Move(keyAt+portOffset, outerIPAt+f.ipLen, 2)
		p.Lookup(p.t.sources.m, keyAt, fail)
	})
}

// hashOuter leaves outerHash at hashAt.
func (p *program) hashOuter(f family) {
	p.Add(asm.Mov.Imm(heldReg, 1))
	for i := int16(0); i < f.size; i += 4 {
		p.GetBE(asm.R0, outerIPAt+f.source+i, asm.Word)
		p.mix()
	}
	p.GetBE(asm.R0, outerIPAt+f.ipLen, asm.Half)
	p.get(asm.R1, vniAt)
	p.Add(asm.LSh.Imm(asm.R1, 16), asm.Or.Reg(asm.R0, asm.R1))
	p.mix()
	p.put(hashAt, heldReg)
}

// findSource leaves the entry of the outer source in heldReg, and sets peerAt. It jumps to fail unless that is a member of the network.
func (p *program) findSource(f family, fail string) {
	p.lookUpSource(f, fail)
	p.Add(asm.Mov.Reg(heldReg, asm.R0))
	p.load(asm.R1, heldReg, sourcePeer)
	p.put(peerAt, asm.R1)
	p.put(keyAt+4, asm.R1)
	p.Move(keyAt, vniAt, 4)
	p.Lookup(p.t.members.m, keyAt, fail)
}

// checkDevice jumps to fail unless a peer behind a VPN sends by that device, and any other peer by an Ethernet device. The VPN
// authenticates its addresses, so the kernel's reverse path filter and firewall must judge them on other devices.
func (p *program) checkDevice(fail string) {
	p.load(asm.R1, heldReg, sourceVPN)
	if p.RawIP {
		p.Field(asm.R2, bpf.SkbDevice)
		p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
	} else {
		p.Add(asm.JNE.Imm(asm.R1, 0, fail))
	}
}

func (p *program) noteBulk(f family) {
	if p.t.cfg.Steer == nil {
		return
	}
	p.Block(func(end string) {
		p.jumpIf(protoAt, asm.JNE, int32(header.ProtoTCP), end)
		p.jumpIf(ipLenAt, asm.JLT, bulkFrom, end)
		p.takeOuter(f, f.source)
		p.t.cfg.Steer.Bulk(&p.Program, keyAt, outerIPAt+f.ipLen, scratchAt)
	})
}

// checkOuter jumps to fail if an outer length is wrong, and to ecn if the outer ECN field changes the inner one (RFC 6040, figure 4).
func (p *program) checkOuter(f family, fail, ecn string) {
	p.Field(asm.R2, bpf.SkbLen)
	p.Add(asm.Sub.Imm(asm.R2, int32(p.IPOffset()+f.ipLen)))
	if f.six {
		p.GetBE(asm.R1, outerIPAt+4, asm.Half)
	} else {
		p.GetBE(asm.R1, outerIPAt+2, asm.Half)
		p.Add(asm.Sub.Imm(asm.R1, header.IPv4MinLen))
	}
	p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
	p.Block(func(end string) { // a GSO packet's UDP length may be per segment
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Add(asm.JNE.Imm(asm.R1, 0, end))
		p.GetBE(asm.R1, outerIPAt+f.ipLen+4, asm.Half)
		p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
	})
	p.Get(asm.R2, outerIPAt+1, asm.Byte)
	if f.six {
		p.Add(asm.RSh.Imm(asm.R2, 4))
	}
	p.Add(asm.And.Imm(asm.R2, int32(header.ECNMask)))
	p.Block(func(end string) {
		p.jumpIf(ecnAt, asm.JEq, int32(header.ECNCE), end)
		p.Add(asm.JEq.Imm(asm.R2, int32(header.ECNCE), ecn), asm.JNE.Imm(asm.R2, int32(header.ECNECT1), end))
		p.Add(asm.JEq.Imm(asm.R1, int32(header.ECNECT0), ecn))
	})
}

// checkRemoteSender jumps to fail unless the inner source may come from behind the peer.
func (p *program) checkRemoteSender(fail string) {
	p.Block(func(differs string) {
		p.Equal(srcAt, netReg, networkMAC, 6, differs)
		p.Jump(fail)
	})
	p.Block(func(end string) {
		p.Block(func(unknown string) {
			p.findStation(srcAt, unknown)
			p.load(asm.R1, asm.R0, stationPeer)
			p.get(asm.R2, peerAt)
			p.Add(asm.JNE.Reg(asm.R1, asm.R2, fail))
			p.unlessFlag(learning, end)
			p.noteSeen()
			p.Jump(end)
		})
		p.ifFlag(isolated|learning, fail)
		p.unlessFlag(complete, fail)
	})
	p.checkOwner(fail)
}

// noteSeen sets Seen of the station in R0. It writes once a tick, so that cores do not contend for the entry.
func (p *program) noteSeen() {
	p.Block(func(end string) {
		p.get(asm.R1, tickAt)
		p.load(asm.R2, asm.R0, stationSeen)
		p.Add(asm.JEq.Reg(asm.R1, asm.R2, end), asm.StoreMem(asm.R0, stationSeen, asm.R1, asm.Word))
	})
}

// findReceiver sets portAt, or jumps to fail unless the destination can take the packet.
func (p *program) findReceiver(fail string) {
	p.Get(asm.R1, dstAt, asm.Byte)
	p.Add(asm.JSet.Imm(asm.R1, 1, fail))
	p.Block(func(end string) {
		p.unlessFlag(onHost, end)
		p.ifFlag(tapDown, fail)
		p.Equal(dstAt, netReg, networkMAC, 6, fail)
	})
	p.set(portAt, 0)
	p.Block(func(end string) {
		p.Block(func(elsewhere string) {
			p.findStation(dstAt, elsewhere)
			p.load(asm.R1, asm.R0, stationPeer)
			p.Add(asm.JNE.Imm(asm.R1, local, elsewhere))
			p.load(asm.R1, asm.R0, stationMark)
			p.put(portAt, asm.R1)
			p.load(asm.R1, asm.R0, stationFlags)
			p.Block(func(unfiltered string) {
				p.Add(asm.Mov.Reg(asm.R2, asm.R1), asm.And.Imm(asm.R2, filtered), asm.JEq.Imm(asm.R2, 0, unfiltered))
				p.load(asm.R1, asm.R0, stationPort)
				p.put(savedAt, asm.R1)
				p.checkFlow(end)
				p.Move(portAt, savedAt, 4)
				p.Jump(end)
			})
			p.Add(asm.And.Imm(asm.R1, router), asm.JEq.Imm(asm.R1, 0, end))
			p.ifStaysTunnelled(p.slow(slowpath.RoutedGSO))
			p.Jump(end)
		})
		p.ifFlag(isolated, fail)
	})
	p.checkFinal(p.slow(slowpath.RoutedGSO))
	p.Block(func(end string) { // the TAP may be gone, and a socket may keep the datagram for the next daemon
		p.ifAlive(end)
		p.ifFlag(onHost, end)
		p.jumpIf(portAt, asm.JEq, 0, fail)
	})
}

// ifStaysTunnelled jumps for a GSO packet that would keep its tunnel GSO type, unless the program is headless. If a
// station forwarded it, a NIC could look for headers that are gone. The workers deliver it without that type.
func (p *program) ifStaysTunnelled(label string) {
	if p.t.decapUDP != 0 {
		return
	}
	p.Block(func(end string) {
		p.ifHeadless(end)
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Add(asm.JNE.Imm(asm.R1, 0, label))
	})
}

// checkFinal is ifStaysTunnelled for a packet whose IP destination is neither the receiver's own nor that of a pod behind it.
func (p *program) checkFinal(fail string) {
	if p.t.decapUDP != 0 {
		return
	}
	p.Block(func(end string) {
		p.Block(func(check string) {
			p.ifStaysTunnelled(check)
			p.Jump(end)
		})
		p.Move(ipAt, l3At+24, 16)
		p.Block(func(end string) {
			p.jumpIf(sixAt, asm.JNE, 0, end)
			p.takeIPv4(l3At + 16)
		})
		p.Block(func(found string) {
			p.Block(func(unregistered string) {
				p.findOwner(unregistered)
				p.Jump(found)
			})
			p.Lookup(p.t.pods.m, addressKeyAt, fail)
		})
		p.Equal(dstAt, asm.R0, 0, 6, fail)
	})
}

// splitBatch ends a headless program by sending a UDP GSO batch over the transit veth, which segments it. BPF
// cannot segment packets itself.
func (p *program) splitBatch(f family, inner int16) {
	p.Block(func(end string) {
		p.ifAlive(end)
		p.ifFlag(onHost, end)
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.get(asm.R2, ipLenAt)
		p.Field(asm.R3, bpf.SkbLen)
		// The pieces are datagrams only if the first one has room for its frame: see forward.VXLANBadTrain.
		p.Add(asm.Sub.Imm(asm.R1, header.VXLANLen+header.EthernetLen), asm.JSLT.Reg(asm.R1, asm.R2, end))
		p.Add(asm.Add.Imm(asm.R2, int32(inner)), asm.JGE.Reg(asm.R2, asm.R3, end))
		p.toTransit(f, end)
	})
}

// splitInnerUDP is splitBatch for a GSO packet with UDP inside that would keep its tunnel GSO type. The receiver's kernel segments
// UDP for a socket. It would look for the tunnel's headers, and drop the packet without counting it.
//
// checkWellFormed must have passed. Segments that GRO has merged and reported as a batch fail there, so a station's payload cannot
// become VXLAN datagrams here.
func (p *program) splitInnerUDP(f family) {
	if p.t.decapUDP != 0 {
		return
	}
	p.Block(func(end string) {
		p.ifAlive(end)
		p.ifFlag(onHost, end)
		p.jumpIf(protoAt, asm.JNE, int32(header.ProtoUDP), end)
		p.Field(asm.R1, bpf.SkbGSOSize)
		p.Add(asm.JEq.Imm(asm.R1, 0, end))
		p.toTransit(f, end)
	})
}

// toTransit ends the program by sending the packet over the transit veth, or jumps to fail with the packet unchanged.
func (p *program) toTransit(f family, fail string) {
	if p.RawIP {
		p.pushEthernet(fail)
		p.Zero(outerAt, header.EthernetLen-2)
		p.Set(outerAt+12, int32(bpf.Swap16(f.etherType)), asm.Half)
		p.Write(outerAt, header.EthernetLen, "lost")
	}
	p.load(asm.R1, netReg, networkDevice)
	p.redirect(asm.FnRedirect, 0)
}

// pushEthernet adds room for an Ethernet header, or jumps to fail with the packet unchanged. The packet must not be passed on
// afterwards, because other programs at the device expect none.
func (p *program) pushEthernet(fail string) {
	p.Add(asm.Mov.Reg(asm.R1, ctx), asm.Mov.Imm(asm.R2, header.EthernetLen), asm.Mov.Imm(asm.R3, 0), asm.FnSkbChangeHead.Call())
	p.Add(asm.JNE.Imm(asm.R0, 0, fail))
}

// decapsulate removes the outer headers. It jumps to fail with the packet unchanged if the kernel refuses.
func (p *program) decapsulate(f family, fail string) {
	flags, other := fixedGSO|keepChecksum|p.t.decapUDP, f.other()
	if p.RawIP {
		p.pushEthernet(fail)
		fail = "lost"
	}
	p.Block(func(end string) {
		p.Block(func(mixed string) {
			p.jumpIf(sixAt, asm.JNE, int32(flagIf(f.six, 1)), mixed)
			p.adjustRoom(-f.encap(), flags, fail)
			p.Jump(end)
		})
		p.changeProtocol(other.etherType, fail) // before Linux 6.3, adjustRoom cannot
		p.adjustRoom(-other.encap(), flags, "lost")
	})
	// The outer checksum does not count for the inner one. If the card has verified both, the receiver need not.
	p.Add(asm.Mov.Reg(asm.R1, ctx), asm.Mov.Imm(asm.R2, checksumDown), asm.FnCsumLevel.Call())
	p.Write(ethAt, header.EthernetLen, "lost")
}

// deliver ends the program by sending a decapsulated packet to its receiver.
func (p *program) deliver() {
	p.Block(func(sandbox string) {
		p.unlessFlag(onHost, sandbox)
		p.load(asm.R1, netReg, networkDevice)
		p.redirect(asm.FnRedirect, redirectIngress)
	})
	p.Block(func(end string) {
		p.get(asm.R2, portAt)
		p.Block(func(tap string) {
			p.Add(asm.JEq.Imm(asm.R2, 0, tap))
			p.ifWatched(tap)
			p.Jump(end)
		})
		p.load(asm.R2, netReg, networkTAP)
		p.Add(asm.Or.Imm(asm.R2, markTAP))
	})
	p.Add(asm.StoreMem(ctx, bpf.SkbMark, asm.R2, asm.Word))
	p.load(asm.R1, netReg, networkDevice)
	p.redirect(asm.FnRedirectPeer, 0)
}

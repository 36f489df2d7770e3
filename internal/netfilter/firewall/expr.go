package firewall

import (
	"bytes"
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// register returns the registers starting at the given one. nftables has separate numbers for 16-byte and 4-byte
// registers.
func (e *evaluation) register(number nft.Attrs) value {
	at := number.Number() * 16
	if n := number.Number(); n >= unix.NFT_REG32_00 {
		at = (n-unix.NFT_REG32_00)*4 + 16
	}
	return e.registers[min(at, uint64(len(e.registers)-1)):]
}

// store pads v to 4 bytes, as the kernel does. nil is an unknown value of any length.
func (e *evaluation) store(number nft.Attrs, v value) truth {
	e.device = false
	if v == nil {
		clear(e.register(number))
	}
	copy(e.register(number), slices.Concat(v, exact(make([]byte, -len(v)&3)...)))
	return yes
}

func verdictOf(data nft.Attrs) verdict {
	v := data.Get(unix.NFTA_DATA_VERDICT)
	return verdict{int32(v.Get(unix.NFTA_VERDICT_CODE).Number()), v.Get(unix.NFTA_VERDICT_CHAIN).Text()}
}

// registerBytes returns the first n bytes of a register, or nil if they are unknown.
func (e *evaluation) registerBytes(number nft.Attrs, n int) []byte {
	return e.register(number).slice(0, n).bytes()
}

// forgetRegisters is the step for an expression whose result is not computed. It makes all registers unknown.
func forgetRegisters(e *evaluation) truth {
	clear(e.registers[:])
	return yes
}

// compile returns the step for an expression of nftables.
func (r *Ruleset) compile(t *Table, name string, a nft.Attrs) step {
	number := func(kind uint16) int { return int(a.Get(kind).Number()) }
	data := func(kind uint16) []byte { return a.Get(kind).Get(unix.NFTA_DATA_VALUE) }
	load := func(to uint16, v func(*evaluation) value) step {
		return func(e *evaluation) truth { return e.store(a.Get(to), v(e)) }
	}
	switch name {
	case "counter", "log", "last", "flow_offload", "dup":
		return always(yes)
	case "rt", "byteorder":
		return forgetRegisters
	case "hash": // usually of ports, which the client has yet to choose
		return load(unix.NFTA_HASH_DREG, func(e *evaluation) value {
			e.rule.Random = true
			return nil
		})
	case "objref":
		return objectReference(a)
	case "limit":
		return byChance
	case "numgen":
		return numberGenerator(a)
	case "meta":
		if number(unix.NFTA_META_KEY) == unix.NFT_META_LEN {
			return load(unix.NFTA_META_DREG, func(e *evaluation) value {
				e.rule.Sized = true
				return nil
			})
		}
		return r.meta(a)
	case "ct":
		return ct(a)
	case "fib":
		return load(unix.NFTA_FIB_DREG, func(e *evaluation) value {
			return e.fib(number(unix.NFTA_FIB_RESULT), number(unix.NFTA_FIB_FLAGS))
		})
	case "payload":
		if a.Get(unix.NFTA_PAYLOAD_DREG) == nil {
			return opaque
		}
		return payload(a)
	case "immediate":
		if number(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT {
			return decide(verdictOf(a.Get(unix.NFTA_IMMEDIATE_DATA)))
		}
		return load(unix.NFTA_IMMEDIATE_DREG, func(*evaluation) value { return exact(data(unix.NFTA_IMMEDIATE_DATA)...) })
	case "bitwise":
		if data(unix.NFTA_BITWISE_MASK) == nil { // such as a shift
			return forgetRegisters
		}
		return load(unix.NFTA_BITWISE_DREG, func(e *evaluation) value {
			return e.register(a.Get(unix.NFTA_BITWISE_SREG)).masked(data(unix.NFTA_BITWISE_MASK), data(unix.NFTA_BITWISE_XOR))
		})
	case "cmp":
		return func(e *evaluation) truth {
			return e.compare(e.register(a.Get(unix.NFTA_CMP_SREG)), number(unix.NFTA_CMP_OP), data(unix.NFTA_CMP_DATA))
		}
	case "range":
		return func(e *evaluation) truth {
			is := e.register(a.Get(unix.NFTA_RANGE_SREG)).within(data(unix.NFTA_RANGE_FROM_DATA), data(unix.NFTA_RANGE_TO_DATA))
			return is.unless(number(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ)
		}
	case "lookup":
		return lookup(t, a)
	case "match":
		return match(a.Get(unix.NFTA_MATCH_NAME).Text(), number(unix.NFTA_MATCH_REV), info(a.Get(unix.NFTA_MATCH_INFO)))
	case "target":
		return target(a.Get(unix.NFTA_TARGET_NAME).Text(), info(a.Get(unix.NFTA_TARGET_INFO)))
	case "reject":
		return decide(verdict{code: codeDrop})
	case "queue", "synproxy":
		return opaque
	case "tproxy", "fwd":
		return divert
	case "notrack":
		return notrack
	case "masq":
		return masquerade(uint32(number(unix.NFTA_MASQ_FLAGS)))
	case "redir":
		return func(e *evaluation) truth {
			port, exact := e.registerRange(a.Get(unix.NFTA_REDIR_REG_PROTO_MIN), a.Get(unix.NFTA_REDIR_REG_PROTO_MAX), 2)
			return e.redirect(natRange{port: port, inexact: !exact})
		}
	case "nat":
		if number(unix.NFTA_NAT_TYPE) == unix.NFT_NAT_SNAT {
			return snat(uint32(number(unix.NFTA_NAT_FLAGS)))
		}
		return destinationNAT(a)
	case "exthdr":
		const optionMSS = 2
		if a.Get(unix.NFTA_EXTHDR_SREG) != nil && number(unix.NFTA_EXTHDR_TYPE) == optionMSS {
			return func(e *evaluation) truth {
				mss := nft.Attrs(e.registerBytes(a.Get(unix.NFTA_EXTHDR_SREG), 2)).Number()
				return e.clamp(cmp.Or(int(mss), MSSOfRoute))
			}
		}
	}
	// Any other expression may or may not match, and may write any register.
	depends := expressionDepends(name, a)
	return func(e *evaluation) truth {
		e.depends |= depends
		forgetRegisters(e)
		return unknown
	}
}

// objectReference applies a named object. Counters and timeout policies always match. Other objects may end the rule.
func objectReference(a nft.Attrs) step {
	kind := a.Get(unix.NFTA_OBJREF_IMM_TYPE).Number()
	if kind == unix.NFT_OBJECT_CT_TIMEOUT {
		return always(yes)
	}
	return func(e *evaluation) truth {
		if kind == unix.NFT_OBJECT_LIMIT || kind == unix.NFT_OBJECT_QUOTA {
			e.depends |= OnRate
		}
		e.rule.Counter = a.Get(unix.NFTA_OBJREF_IMM_NAME).Text()
		if kind == unix.NFT_OBJECT_COUNTER {
			return yes
		}
		return unknown
	}
}

// numberGenerator loads the result of numgen, which is known only if the modulus leaves no choice.
func numberGenerator(a nft.Attrs) step {
	return func(e *evaluation) truth {
		to := a.Get(unix.NFTA_NG_DREG)
		e.rule.Random = a.Get(unix.NFTA_NG_MODULUS).Number() > 1
		if e.rule.Random {
			return e.store(to, nil)
		}
		offset := uint32(a.Get(unix.NFTA_NG_OFFSET).Number())
		return e.store(to, exact(native(offset)...))
	}
}

// destinationNAT translates the destination to the address and port in the registers.
func destinationNAT(a nft.Attrs) step {
	return func(e *evaluation) truth {
		dst := e.Packet.Dst
		family := a.Get(unix.NFTA_NAT_FAMILY).Number()
		otherFamily := family == unix.NFPROTO_IPV4 && dst.Is6() || family == unix.NFPROTO_IPV6 && dst.Is4()
		if otherFamily {
			return no
		}
		address, exactAddress := e.registerRange(a.Get(unix.NFTA_NAT_REG_ADDR_MIN), a.Get(unix.NFTA_NAT_REG_ADDR_MAX), dst.BitLen()/8)
		if address == nil && !exactAddress { // the rule sets an address, but its value is unknown
			return opaque(e)
		}
		port, exactPort := e.registerRange(a.Get(unix.NFTA_NAT_REG_PROTO_MIN), a.Get(unix.NFTA_NAT_REG_PROTO_MAX), 2)
		return e.dnat(natRange{address: address, port: port, inexact: !exactAddress || !exactPort})
	}
}

// registerRange returns the first value of the range between two registers, and whether it is known to be the only one. A rule
// without the registers changes nothing, which is exact.
func (e *evaluation) registerRange(first, last nft.Attrs, n int) (low []byte, exact bool) {
	if first == nil {
		return nil, true
	}
	low = e.registerBytes(first, n)
	return low, low != nil && (last == nil || bytes.Equal(low, e.registerBytes(last, n)))
}

// payload loads bytes of the packet. The kernel leaves the rule if the packet is too short for that.
func payload(a nft.Attrs) step {
	offset, length := int(a.Get(unix.NFTA_PAYLOAD_OFFSET).Number()), int(a.Get(unix.NFTA_PAYLOAD_LEN).Number())
	return func(e *evaluation) truth {
		p := &e.Packet
		e.depends |= payloadDepends(a, p)
		var known value
		switch a.Get(unix.NFTA_PAYLOAD_BASE).Number() {
		case unix.NFT_PAYLOAD_NETWORK_HEADER:
			known = p.whole()
			e.rule.Sized = e.rule.Sized || offset == p.lengthAt()
			e.rule.Selective = e.rule.Selective || p.isAddressAt(offset)
		case unix.NFT_PAYLOAD_TRANSPORT_HEADER:
			known = p.transport()
			e.rule.Selective = e.rule.Selective || p.isPortAt(offset)
		case baseInner:
			known = exact([]byte(p.Payload)...)
		}
		e.store(a.Get(unix.NFTA_PAYLOAD_DREG), known.slice(offset, length))
		if offset+length > len(known) {
			return unknown
		}
		return yes
	}
}

func (e *evaluation) compare(v value, op int, with []byte) truth {
	switch {
	case op == unix.NFT_CMP_LTE, op == unix.NFT_CMP_GT:
		return v.within(make([]byte, len(with)), with).unless(op == unix.NFT_CMP_GT)
	case op == unix.NFT_CMP_GTE, op == unix.NFT_CMP_LT:
		return v.within(with, bytes.Repeat([]byte{0xff}, len(with))).unless(op == unix.NFT_CMP_LT)
	case e.device:
		return e.isDevice(v, with).unless(op == unix.NFT_CMP_NEQ)
	}
	return v.equals(with).unless(op == unix.NFT_CMP_NEQ)
}

func (r *Ruleset) meta(a nft.Attrs) step {
	key, to := a.Get(unix.NFTA_META_KEY).Number(), a.Get(unix.NFTA_META_DREG)
	switch {
	case to == nil && key == unix.NFT_META_MARK:
		return func(e *evaluation) truth { return e.setMark(e.register(a.Get(unix.NFTA_META_SREG))) }
	case to == nil:
		return always(yes)
	case key == unix.NFT_META_IIF, key == unix.NFT_META_OIF:
		r.dump.readIndexes()
	}
	return func(e *evaluation) truth {
		v := r.metaValue(&e.Packet, key)
		e.store(to, v)
		e.device = key == unix.NFT_META_IIFNAME || key == unix.NFT_META_OIFNAME
		e.rule.Random = e.rule.Random || key == unix.NFT_META_PRANDOM
		if metaTime <= key && key <= metaHour {
			e.depends |= OnState
		}
		if v == nil && key != unix.NFT_META_MARK { // the packet may lack it, such as a socket's owner, and the kernel then leaves the rule
			return unknown
		}
		return yes
	}
}

func (r *Ruleset) metaValue(p *Packet, key uint64) value {
	index := func(device string) value {
		if i, ok := r.dump.Indexes[device]; ok {
			return exact(native(uint32(i))...)
		}
		return nil
	}
	switch key {
	case unix.NFT_META_IIFNAME:
		return deviceValue(p.In)
	case unix.NFT_META_OIFNAME:
		return deviceValue(p.Out)
	case unix.NFT_META_IIF:
		return index(p.In)
	case unix.NFT_META_OIF:
		return index(p.Out)
	case unix.NFT_META_L4PROTO:
		return p.protocol()
	case unix.NFT_META_MARK:
		return p.mark
	case unix.NFT_META_PKTTYPE:
		return exact(unix.PACKET_HOST)
	case unix.NFT_META_NFPROTO:
		return map[int]value{32: exact(unix.NFPROTO_IPV4), 128: exact(unix.NFPROTO_IPV6)}[p.Dst.BitLen()]
	case unix.NFT_META_PROTOCOL:
		return map[int]value{32: portValue(unix.ETH_P_IP), 128: portValue(unix.ETH_P_IPV6)}[p.Dst.BitLen()]
	}
	return nil
}

// fib assumes that routes exist. Callers check them.
func (e *evaluation) fib(result, flags int) value {
	switch {
	case result == unix.NFT_FIB_RESULT_ADDRTYPE:
		return exact(native(e.Packet.addressType(flags&unix.NFTA_FIB_F_SADDR != 0))...)
	case flags&unix.NFTA_FIB_F_PRESENT != 0:
		return exact(1)
	}
	return nil
}

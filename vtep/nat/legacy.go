package nat

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"unsafe"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The rules of iptables-legacy are not in nftables. The kernel returns them as one block of entries, each with its
// matches and, last, a target (include/uapi/linux/netfilter/x_tables.h, netfilter_ipv4/ip_tables.h,
// netfilter_ipv6/ip6_tables.h).

// layout has the offsets of the fields of an entry, in bytes.
type layout struct {
	level    int // of the socket options
	family   int
	loaded   string // file that lists the existing tables
	masks    [2]int // of the source and destination address: begin and end
	devices  [2]int // names for in and out; their masks are behind both
	protocol int
	flags    int // one byte; the inversion flags follow
	target   int // target_offset; next_offset follows
	size     int // of the entry without matches
}

var (
	layout4 = layout{level: unix.SOL_IP, family: unix.AF_INET, loaded: "ip_tables_names", masks: [2]int{8, 16}, devices: [2]int{16, 32}, protocol: 80, flags: 82, target: 88, size: 112}
	layout6 = layout{level: unix.SOL_IPV6, family: unix.AF_INET6, loaded: "ip6_tables_names", masks: [2]int{32, 64}, devices: [2]int{64, 80}, protocol: 128, flags: 131, target: 140, size: 168}
)

const (
	getInfo    = 64 // IPT_SO_GET_INFO, and of IPv6
	getEntries = 65

	tableNameLen  = 32
	infoLen       = 84
	infoHooks     = 36 // offsets of the chains' first entries, by hook
	infoSize      = 80 // of all entries
	entriesHeader = 40

	hookForward = 2
	targetData  = 32 // behind its size, name and revision
	gotoFlag    = 2  // IPT_F_GOTO
)

// readLegacy returns the filter table of iptables-legacy, or nil if there is none.
func readLegacy(family nftables.TableFamily) (map[string][]*nftables.Rule, error) {
	l := layout4
	if family == nftables.TableFamilyIPv6 {
		l = layout6
	}
	// To ask for a missing table would create it.
	names, err := os.ReadFile("/proc/thread-self/net/" + l.loaded)
	if err != nil || !slices.Contains(strings.Fields(string(names)), filterTable) {
		return nil, nil
	}
	fd, err := unix.Socket(l.family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return nil, fmt.Errorf("opening a socket for the rules of iptables: %w", err)
	}
	defer unix.Close(fd)
	const tries = 5
	for range tries {
		info := append([]byte(filterTable), make([]byte, infoLen-len(filterTable))...)
		if err = option(fd, l.level, getInfo, info); err != nil {
			break
		}
		size := binary.NativeEndian.Uint32(info[infoSize:])
		block := make([]byte, entriesHeader+size)
		copy(block, filterTable)
		binary.NativeEndian.PutUint32(block[tableNameLen:], size)
		if err = option(fd, l.level, getEntries, block); err == nil {
			return l.parse(block[entriesHeader:], binary.NativeEndian.Uint32(info[infoHooks+4*hookForward:]))
		}
		if !errors.Is(err, unix.EAGAIN) { // EAGAIN: the table has changed meanwhile
			break
		}
	}
	return nil, fmt.Errorf("reading the rules of iptables-legacy: %w", err)
}

func option(fd, level, name int, data []byte) error {
	size := uint32(len(data))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(level), uintptr(name),
		uintptr(unsafe.Pointer(&data[0])), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

var errEntries = errors.New("the rules of iptables-legacy are of an unknown form")

// parse converts the entries to rules of nftables. forward is the offset of the chain of that name. The policy of a
// chain becomes its last rule. All conditions except devices become unknown ones.
func (l *layout) parse(block []byte, forward uint32) (map[string][]*nftables.Rule, error) {
	type entry struct {
		chain string
		rule  *nftables.Rule
		jump  uint32 // to the entry there
		next  uint32
	}
	var (
		entries []entry
		chain   string
		names   = map[uint32]string{} // of chains, by where they begin
	)
	for at := uint32(0); at < uint32(len(block)); {
		b := block[at:]
		if len(b) < l.size {
			return nil, errEntries
		}
		target, next := int(binary.NativeEndian.Uint16(b[l.target:])), int(binary.NativeEndian.Uint16(b[l.target+2:]))
		if target < l.size || next < target+targetData+4 || next > len(b) {
			return nil, errEntries
		}
		if at == forward {
			chain, names[at] = forwardChain, forwardChain
		}
		e := entry{chain: chain, rule: &nftables.Rule{Exprs: l.conditions(b[:target])}, next: at + uint32(next)}
		data := b[target+targetData : next]
		switch name := text(b[target+2 : target+targetData-1]); name {
		case "ERROR": // a chain begins behind it
			chain = text(data)
			names[e.next] = chain
			at = e.next
			continue
		case "": // a verdict, or the offset of a jump
			verdict := int32(binary.NativeEndian.Uint32(data))
			switch {
			case verdict >= 0 && uint32(verdict) != e.next:
				e.jump = uint32(verdict)
				kind := expr.VerdictJump
				if b[l.flags]&gotoFlag != 0 {
					kind = expr.VerdictGoto
				}
				e.rule.Exprs = append(e.rule.Exprs, &expr.Verdict{Kind: kind})
			case verdict == -1-int32(expr.VerdictDrop), verdict == -1-int32(expr.VerdictAccept):
				e.rule.Exprs = append(e.rule.Exprs, &expr.Verdict{Kind: expr.VerdictKind(-1 - verdict)})
			case verdict < 0:
				e.rule.Exprs = append(e.rule.Exprs, &expr.Verdict{Kind: expr.VerdictReturn})
			}
		default:
			e.rule.Exprs = append(e.rule.Exprs, &expr.Target{Name: name})
		}
		entries = append(entries, e)
		at = e.next
	}
	f := map[string][]*nftables.Rule{}
	for _, e := range entries {
		if e.jump != 0 {
			e.rule.Exprs[len(e.rule.Exprs)-1].(*expr.Verdict).Chain = names[e.jump]
		}
		f[e.chain] = append(f[e.chain], e.rule)
	}
	return f, nil
}

// conditions converts the matches of an entry. b ends before its target.
func (l *layout) conditions(b []byte) (out []expr.Any) {
	inverted := b[l.flags+1]
	for i, key := range []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME} {
		name := b[l.devices[i]:][:unix.IFNAMSIZ]
		mask := b[l.devices[i]+2*unix.IFNAMSIZ:][:unix.IFNAMSIZ]
		compared := slices.Index(mask, 0)
		if compared == 0 {
			continue
		}
		if compared < 0 {
			compared = len(mask)
		}
		op := expr.CmpOpEq
		if inverted&(1<<i) != 0 {
			op = expr.CmpOpNeq
		}
		out = append(out, &expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: slices.Clone(name[:compared])})
	}
	anything := func(b []byte) bool { return !slices.ContainsFunc(b, func(x byte) bool { return x != 0 }) }
	if !anything(b[l.masks[0]:l.masks[1]]) || !anything(b[l.protocol:l.protocol+2]) {
		out = append(out, &expr.Match{Name: "address or protocol"})
	}
	for b = b[l.size:]; len(b) > targetData; {
		out = append(out, &expr.Match{Name: text(b[2 : targetData-1])})
		size := int(binary.NativeEndian.Uint16(b))
		if size < targetData || size > len(b) {
			break
		}
		b = b[size:]
	}
	return out
}

// text returns the C string in b.
func text(b []byte) string {
	s, _, _ := strings.Cut(string(b), "\x00")
	return s
}

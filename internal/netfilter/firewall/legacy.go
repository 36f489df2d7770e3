package firewall

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"net/netip"
	"strings"
	"unsafe"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
)

// The rules of iptables-legacy are not in nftables. The kernel returns them as one block of entries, each with its
// matches and, last, a target (include/uapi/linux/netfilter/x_tables.h, netfilter_ipv4/ip_tables.h,
// netfilter_ipv6/ip6_tables.h).

// layout has the offsets of the fields of an entry, in bytes.
type layout struct {
	level    int // of the socket options
	family   int
	loaded   string // file that lists the existing tables
	address  int    // length; an entry begins with the source, the destination and their masks
	gotoFlag byte
	fragFlag byte
	devices  [2]int // names for in and out; their masks are behind both
	protocol int
	flags    int // one byte; the inversion flags follow
	target   int // target_offset; next_offset follows
	counters int
	size     int // of the entry without matches
}

var (
	layout4 = layout{
		level: unix.SOL_IP, family: unix.AF_INET, loaded: "ip_tables_names", address: 4, gotoFlag: 2, fragFlag: 1,
		devices: [2]int{16, 32}, protocol: 80, flags: 82, target: 88, counters: 96, size: 112,
	}
	layout6 = layout{
		level: unix.SOL_IPV6, family: unix.AF_INET6, loaded: "ip6_tables_names", address: 16, gotoFlag: 4,
		devices: [2]int{64, 80}, protocol: 128, flags: 131, target: 140, counters: 152, size: 168,
	}
)

const (
	getInfo    = 64 // IPT_SO_GET_INFO, and of IPv6
	getEntries = 65

	tableNameLen  = 32
	infoLen       = 84
	infoValid     = 32 // a bit for each hook
	infoHooks     = 36 // offsets of the chains' first entries, by hook
	infoSize      = 80 // of all entries
	entriesHeader = 40
	countersLen   = 16

	targetData = 32 // behind its size, name and revision
)

var (
	builtin    = []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"} // by Hook
	priorities = map[string]int32{"raw": -300, "mangle": -150, "nat": -100, "filter": 0, "security": 50}
)

// tablesFile returns the file that lists the existing tables. To ask for a missing table would create it.
func (l *layout) tablesFile() string { return "/proc/thread-self/net/" + l.loaded }

// LegacyPoller finds changes of iptables-legacy, which sends no notifications. It belongs to one goroutine and one network namespace.
type LegacyPoller struct {
	tables4, tables6 procfile.File
}

// NewLegacyPoller returns a LegacyPoller, which the caller closes.
func NewLegacyPoller() *LegacyPoller {
	return &LegacyPoller{procfile.File{Path: layout4.tablesFile()}, procfile.File{Path: layout6.tablesFile()}}
}

// Close closes its files.
func (p *LegacyPoller) Close() {
	p.tables4.Close()
	p.tables6.Close()
}

// Digest returns a hash of the tables that want selects by name, without their counters.
func (p *LegacyPoller) Digest(want func(table string) bool) (uint64, error) {
	digest := fnv.New64a()
	tables := []string{p.tables4.Read(), p.tables6.Read()}
	for i, l := range []*layout{&layout4, &layout6} {
		for name := range strings.FieldsSeq(tables[i]) {
			if !want(name) {
				continue
			}
			block, _, err := l.entries(name)
			if err != nil {
				return 0, fmt.Errorf("reading the table %s of iptables-legacy: %w", name, err)
			}
			for b := info(block); len(b) >= l.size; b = b[min(len(b), max(l.size, int(b.u16(l.target+2)))):] {
				clear(b[l.counters:][:countersLen])
			}
			digest.Write(block)
		}
	}
	return digest.Sum64(), nil
}

// builtinChains returns the built-in chains of a legacy table for which want is true.
func builtinChains(t *Table, want func(*Chain) bool) (wanted []*Chain) {
	for hook, chain := range builtin {
		c := &Chain{Table: t, Name: chain, Hook: Hook(hook), NAT: t.Name == "nat", priority: priorities[t.Name]}
		if c.NAT && (c.Hook == Input || c.Hook == Postrouting) { // SNAT runs after the filter, and DNAT before it
			c.priority = -c.priority
		}
		if want(c) {
			wanted = append(wanted, c)
		}
	}
	return wanted
}

// read adds the tables of one family to r.
func (l *layout) read(r *Ruleset, want func(*Chain) bool) error {
	for _, name := range r.dump.legacyTables(l) {
		t := &Table{Family: nftables.TableFamily(l.family), Name: name, Legacy: true, suffix: r.dump.LegacySuffix}
		wanted := builtinChains(t, want)
		if len(wanted) == 0 {
			continue
		}
		block, starts, err := r.dump.legacyEntries(l, name)
		var drops map[string]bool
		if err == nil {
			t.chains, drops, err = l.parse(block, starts)
		}
		if err != nil {
			return fmt.Errorf("reading the table %s of iptables-legacy: %w", name, err)
		}
		for _, c := range wanted {
			if rules := t.chains[c.Name]; len(rules) > 0 {
				t.chains[c.Name] = rules[:len(rules)-1] // the last entry is the policy
				c.drops = drops[c.Name]
				r.Chains = append(r.Chains, c)
			}
		}
	}
	return nil
}

// entries returns a table, and the names of its base chains by offset.
func (l *layout) entries(table string) (block []byte, starts map[uint32]string, err error) {
	fd, err := unix.Socket(l.family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return nil, nil, err
	}
	defer unix.Close(fd)
	const tries = 5
	for range tries {
		about := info(info(table).bytes(0, infoLen))
		err = option(fd, l.level, getInfo, about)
		if err != nil {
			break
		}
		block, starts = info(table).bytes(0, entriesHeader+int(about.u32(infoSize))), map[uint32]string{}
		copy(block[tableNameLen:], about[infoSize:])
		for hook, name := range builtin {
			if about.u32(infoValid)>>hook&1 != 0 {
				starts[about.u32(infoHooks+4*hook)] = name
			}
		}
		err = option(fd, l.level, getEntries, block)
		if !errors.Is(err, unix.EAGAIN) { // the table has changed meanwhile
			return block[entriesHeader:], starts, err
		}
	}
	return nil, nil, err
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

// parse returns the rules by chain, and whether the last one drops: that is the policy. It adds the other chains to starts.
func (l *layout) parse(block []byte, starts map[uint32]string) (chains map[string][]rule, drops map[string]bool, err error) {
	chains, drops = map[string][]rule{}, map[string]bool{}
	var chain string
	for at := uint32(0); at < uint32(len(block)); {
		b := info(block[at:])
		targetAt, size := int(b.u16(l.target)), int(b.u16(l.target+2))
		if targetAt < l.size || size < targetAt+targetData+4 || size > len(b) {
			return nil, nil, errEntries
		}
		chain, at = cmp.Or(starts[at], chain), at+uint32(size)
		name, data := text(b[targetAt+2:targetAt+targetData-1]), b[targetAt+targetData:size]
		code := int32(data.u32(0)) // without a name: a verdict, or the offset of a jump
		last := decide(verdict{code: unix.NFT_RETURN})
		switch {
		case name == "ERROR": // a chain begins behind it
			starts[at] = text(data)
			continue
		case name != "":
			last = target(name, data)
		case code == -1-codeDrop, code == -1-codeAccept:
			last = decide(verdict{code: -1 - code})
		case uint32(code) == at:
			last = always(yes)
		case code >= 0:
			kind := int32(unix.NFT_JUMP)
			if b[l.flags]&l.gotoFlag != 0 {
				kind = unix.NFT_GOTO
			}
			last = func(e *evaluation) truth { return decide(verdict{kind, starts[uint32(code)]})(e) }
		}
		chains[chain], drops[chain] = append(chains[chain], rule{steps: append(l.conditions(b[:targetAt]), last)}), code == -1-codeDrop
	}
	return chains, drops, nil
}

// conditions converts the matches of an entry. b ends before its target.
func (l *layout) conditions(b info) []step {
	const notDevice, notAddress, notFragment, notProtocol = 0x01, 0x08, 0x20, 0x40
	hasAddress := !bytes.Equal(b.bytes(2*l.address, 2*l.address), make([]byte, 2*l.address)) // the masks
	out := []step{func(e *evaluation) truth {
		e.rule.Selective = e.rule.Selective || hasAddress
		p, is, inverted := &e.Packet, yes, b[l.flags+1]
		for i, device := range []string{p.In, p.Out} {
			if n := len(text(b.bytes(l.devices[i]+2*unix.IFNAMSIZ, unix.IFNAMSIZ))); n > 0 {
				is = min(is, e.isDevice(deviceValue(device), b.bytes(l.devices[i], n)).unless(inverted&(notDevice<<i) != 0))
			}
		}
		for i, a := range []netip.Addr{p.Src, p.Dst} {
			prefix := addressValue(a).masked(b.bytes((2+i)*l.address, l.address), nil)
			is = min(is, prefix.equals(b.bytes(i*l.address, l.address)).unless(inverted&(notAddress<<i) != 0))
		}
		if protocol := byte(b.u16(l.protocol)); protocol != 0 {
			is = min(is, p.protocol().equals([]byte{protocol}).unless(inverted&notProtocol != 0))
		}
		return min(is, truthOf(b[l.flags]&l.fragFlag == 0 || inverted&notFragment != 0))
	}}
	for m := b[l.size:]; len(m) > 0; m = m[m.u16(0):] {
		if size := int(m.u16(0)); size < targetData || size > len(m) {
			return append(out, always(unknown))
		}
		out = append(out, match(text(m[2:targetData-1]), int(m[targetData-1]), m[targetData:m.u16(0)]))
	}
	return out
}

// text returns the C string in b.
func text(b []byte) string {
	s, _, _ := strings.Cut(string(b), "\x00")
	return s
}

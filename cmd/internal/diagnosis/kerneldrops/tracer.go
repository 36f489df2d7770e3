package kerneldrops

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// Between two calls of Read, a Tracer tells this many flows apart. It counts further ones only by their place and reason.
// One namespace gets only a share, so that a port scan of a container does not hide the flows of the host and of other containers.
const (
	maxFlows            = 4096
	maxFlowsOfNamespace = maxFlows / 4
	maxPlaces           = 1024
)

// Filter selects drops. The zero value selects all.
type Filter struct {
	// SkipHarmless leaves out the reasons that are always harmless. Datagrams to closed VXLANPorts stay.
	SkipHarmless bool
}

// Tracer counts the drops of all network namespaces.
type Tracer struct {
	tables
	reasons map[uint32]string
	open    []io.Closer
	keys    []key
	values  []value
}

// Open starts to count. It fails without BTF, the tracepoint, CAP_BPF or CAP_PERFMON, and in a kernel that is locked down for
// confidentiality.
func Open(f Filter) (_ *Tracer, err error) {
	t := &Tracer{keys: make([]key, 256), values: make([]value, 256)}
	defer func() {
		if err != nil {
			t.Close()
			err = fmt.Errorf("tracing the kernel's drops: %w", err)
		}
	}()
	create := func(spec *ebpf.MapSpec) (m *ebpf.Map) {
		if err == nil {
			m, err = newMap(spec)
			if err == nil {
				t.open = append(t.open, m)
			}
		}
		return m
	}
	counts := func(name string, entries uint32) *ebpf.Map {
		return create(&ebpf.MapSpec{
			Name:       name,
			Type:       ebpf.Hash,
			KeySize:    uint32(unsafe.Sizeof(key{})),
			ValueSize:  uint32(unsafe.Sizeof(value{})),
			MaxEntries: entries,
		})
	}
	t.flows, t.places = counts("drop_flows", maxFlows), counts("drop_places", maxPlaces)
	t.shares = create(&ebpf.MapSpec{Name: "drop_shares", Type: ebpf.Hash, KeySize: 4, ValueSize: 8, MaxEntries: maxPlaces})
	// The kernel names the function. That is cheaper than a search of /proc/kallsyms, which may also hide its addresses.
	t.format = create(&ebpf.MapSpec{
		Name: "drop_format", Type: ebpf.Array, KeySize: 4, ValueSize: 4, MaxEntries: 1, Flags: unix.BPF_F_RDONLY_PROG,
		Contents: []ebpf.MapKV{{Key: uint32(0), Value: []byte("%ps\x00")}},
	})
	if err != nil {
		return nil, err
	}
	if err := t.format.Freeze(); err != nil {
		return nil, err
	}

	l, err := readLayout()
	if err != nil {
		return nil, err
	}
	t.reasons = l.reasons
	var skipped []uint32
	for number, name := range l.reasons {
		if f.SkipHarmless && Explain(name, "").Harmless {
			skipped = append(skipped, number)
		}
	}
	slices.Sort(skipped)
	attached, err := attach("overlayd_drops", "kfree_skb", instructions(l, skipped, t.tables))
	if err != nil {
		return nil, err
	}
	t.open = append(t.open, attached)
	return t, nil
}

// newMap is the first step of each tracer that needs a privilege, so it says which.
func newMap(spec *ebpf.MapSpec) (*ebpf.Map, error) {
	m, err := ebpf.NewMap(spec)
	if errors.Is(err, unix.EPERM) {
		return nil, errors.New("it needs root, or CAP_BPF and CAP_PERFMON")
	}
	return m, err
}

// attach loads a program, and runs it at a tracepoint until the link is closed.
func attach(name, tracepoint string, code asm.Instructions) (link.Link, error) {
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: name, Type: ebpf.RawTracepoint, License: license, Instructions: code})
	if err != nil {
		return nil, err
	}
	defer prog.Close() // the link keeps it
	return link.AttachRawTracepoint(link.RawTracepointOptions{Name: tracepoint, Program: prog})
}

// Read returns the drops since the last call, ordered by their first packet. It leaves out overlayd's probes to a VXLAN device or
// a closed port. It returns none after Close.
func (t *Tracer) Read() []Drop {
	if t.open == nil {
		return nil
	}
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // fails only for an unknown clock
	boot := time.Now().Add(-time.Duration(now.Nano()))
	var drops []Drop
	for _, m := range []*ebpf.Map{t.flows, t.places} {
		var cursor ebpf.MapBatchCursor
		for {
			n, err := m.BatchLookupAndDelete(&cursor, t.keys, t.values, nil)
			for i := range n {
				d := decode(&t.keys[i], &t.values[i], t.reasons, boot)
				if d.Count > 0 && !d.unreadProbe() {
					drops = append(drops, d)
				}
			}
			if err != nil { // the end of the map
				break
			}
		}
	}
	t.resetShares()
	slices.SortFunc(drops, func(a, b Drop) int { return a.First.Compare(b.First) })
	return drops
}

// resetShares lets each namespace add flows again.
func (t *Tracer) resetShares() {
	var (
		cursor     ebpf.MapBatchCursor
		namespaces [64]uint32
		flows      [len(namespaces)]uint64
		err        error
	)
	for err == nil { // an error is the end of the map
		_, err = t.shares.BatchLookupAndDelete(&cursor, namespaces[:], flows[:], nil)
	}
}

// Close removes the program from the kernel.
func (t *Tracer) Close() error {
	var err error
	for _, c := range slices.Backward(t.open) {
		err = errors.Join(err, c.Close())
	}
	t.open = nil
	return err
}

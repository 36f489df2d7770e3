package tables

import (
	"errors"
	"fmt"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// A process finds these maps of an earlier one by their names, so names and keys must not change. The value of the first
// begins with the time at which the heartbeat expires.
const stateName, anchorsName = "overlayd_state", "overlayd_anchor"

// withMap calls f with the map of this name that a program uses, if there is one.
func withMap(id ebpf.ProgramID, name string, f func(*ebpf.Map) error) error {
	prog, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return err
	}
	defer prog.Close()
	info, err := prog.Info()
	if err != nil {
		return err
	}
	ids, _ := info.MapIDs()
	for _, id := range ids {
		m, err := ebpf.NewMapFromID(id)
		if err != nil {
			return err
		}
		defer m.Close()
		if info, err := m.Info(); err == nil && info.Name == name {
			return f(m)
		}
	}
	return nil
}

// Headless reports whether the heartbeat of the program with this ID has expired. Without CAP_SYS_ADMIN it always
// returns true. A running daemon reattaches a program that is removed by mistake.
func Headless(id ebpf.ProgramID) (expired bool) {
	err := withMap(id, stateName, func(m *ebpf.Map) error {
		value := make([]time.Duration, m.ValueSize()/8)
		err := m.Lookup(uint32(0), value)
		expired = err == nil && value[0] < monotonic()
		return err
	})
	return expired || errors.Is(err, unix.EPERM)
}

// Evict stops all programs of an earlier process from serving a network. id identifies any one of them. Evict also
// expires their heartbeat, which is still valid just after the process was killed.
func Evict(id ebpf.ProgramID, vni addr.VNI) error {
	err := errors.Join(
		withMap(id, anchorsName, func(m *ebpf.Map) error {
			if err := m.Delete(uint32(vni)); !errors.Is(err, ebpf.ErrKeyNotExist) {
				return err
			}
			return nil
		}),
		withMap(id, stateName, func(m *ebpf.Map) error { return m.Put(uint32(0), make([]byte, m.ValueSize())) }))
	if err != nil {
		return fmt.Errorf("changing the maps of the BPF program with the ID %d, which needs CAP_SYS_ADMIN: %w", id, err)
	}
	return nil
}

package fastpath

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
)

// Hook is a program that is attached to a device. It goes with the process, at the latest.
type Hook struct {
	prog *ebpf.Program // nil: it is another's, who closes it
	link link.Link
}

// Close detaches the program.
func (h *Hook) Close() (err error) {
	if h.link != nil {
		err = h.link.Close()
	}
	err = errors.Join(err, h.prog.Close())
	h.link, h.prog = nil, nil
	return err
}

// Attached reports whether the device is still there. One with its index may be another.
func (h *Hook) Attached() bool {
	info, err := h.link.Info()
	if err != nil || info.TCX() == nil {
		return false
	}
	return info.TCX().Ifindex != 0
}

// Ahead returns the names of the programs that see a packet before this one at its device. Each may keep it from this one, by
// any answer but TCX_NEXT. The calling thread is in the network namespace of the device.
func (h *Hook) Ahead() ([]string, error) {
	at, err := h.link.Info()
	if err != nil || at.TCX() == nil {
		return nil, fmt.Errorf("looking where a BPF program is attached: %w", err)
	}
	on := at.TCX()
	all, err := link.QueryPrograms(link.QueryOptions{Target: int(on.Ifindex), Attach: ebpf.AttachType(on.AttachType)})
	if err != nil {
		return nil, fmt.Errorf("listing the BPF programs of the device with index %d: %w", on.Ifindex, err)
	}
	var names []string
	for _, p := range all.Programs {
		if p.ID == at.Program {
			break
		}
		names = append(names, nameOf(p.ID))
	}
	return names, nil
}

// nameOf returns the name of a program, or its number if it has none or nobody may know it.
func nameOf(id ebpf.ProgramID) string {
	if p, err := ebpf.NewProgramFromID(id); err == nil {
		defer p.Close()
		if info, err := p.Info(); err == nil && info.Name != "" {
			return info.Name
		}
	}
	return fmt.Sprintf("number %d", id)
}

// NewOutlet returns a number for a TAP, which is in the keys of what leaves there. It is not 0, and no other is the same.
func (t *Table) NewOutlet() uint32 { return t.lastTAPID.Add(1) }

// AttachTAP lets what the kernel gives to the TAP with this index, known by the number tapID, leave by the fast path. relay
// is the index of the device that leads out of the sandbox in which the TAP is, or 0. The calling thread is in the TAP's
// network namespace.
func (t *Table) AttachTAP(tapID uint32, index, relay int) (*Hook, error) {
	return attach(t.leaving(tapID, relay), "overlayd_leave", index, ebpf.AttachTCXEgress)
}

// Ports is the program for the ports of a sandbox. It goes with the process, at the latest.
type Ports struct{ prog *ebpf.Program }

// LoadPorts returns the program for the ports of the sandbox in which the TAP is that is known by the number tapID, and whose relay
// has its end there at the device with the index relay.
func (t *Table) LoadPorts(tapID uint32, relay int) (*Ports, error) {
	prog, err := t.boarding(tapID, relay).Load(portName)
	if err != nil {
		return nil, err
	}
	return &Ports{prog}, nil
}

const portName = "overlayd_port"

// Attach lets what a container sends leave by the fast path from its port, the device with this index. The calling thread is in the
// sandbox.
func (p *Ports) Attach(index int) (*Hook, error) {
	return hook(p.prog, portName, index, ebpf.AttachTCXIngress)
}

// Close frees the program. It stays attached where it is.
func (p *Ports) Close() error { return p.prog.Close() }

// AttachUnderlay lets what comes in by an underlay device arrive by the fast path. The calling thread is in the network
// namespace of the host.
func (t *Table) AttachUnderlay(index int) (*Hook, error) {
	return attach(t.arriving(), "overlayd_arrive", index, ebpf.AttachTCXIngress)
}

// AttachUplink sends on what comes by a relay to its end on the host, in whose network namespace the calling thread is.
func AttachUplink(index int) (*Hook, error) {
	return attach(uplink(), "overlayd_uplink", index, ebpf.AttachTCXIngress)
}

// AttachDownlink gives what comes by a relay to its end in the sandbox to the TAP there. The calling thread is in the
// sandbox.
func AttachDownlink(index, tap int) (*Hook, error) {
	return attach(downlink(tap), "overlayd_down", index, ebpf.AttachTCXIngress)
}

func attach(p *program, name string, index int, at ebpf.AttachType) (*Hook, error) {
	prog, err := p.Load(name)
	if err != nil {
		return nil, err
	}
	h, err := hook(prog, name, index, at)
	if err != nil {
		return nil, errors.Join(err, prog.Close())
	}
	h.prog = prog
	return h, nil
}

// hook attaches a program that stays the caller's.
func hook(prog *ebpf.Program, name string, index int, at ebpf.AttachType) (*Hook, error) {
	l, err := link.AttachTCX(link.TCXOptions{Interface: index, Program: prog, Attach: at})
	if err != nil {
		return nil, fmt.Errorf("attaching the BPF program %s to the device with index %d (tcx, Linux 6.6): %w", name, index, err)
	}
	return &Hook{link: l}, nil
}

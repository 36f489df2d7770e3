package inject

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
)

const (
	// indexAt is the offset of the output device index in the Ethernet header. It follows the first two bytes of the
	// source MAC, which mark the address as locally administered.
	indexAt = 8
	// skbIfindex is the offset of ifindex in struct __sk_buff (include/uapi/linux/bpf.h).
	skbIfindex = 40
	// skbQueue is the offset of queue_mapping.
	skbQueue = 12
)

// instructions returns the program. It redirects each packet to the device encoded in its source MAC. Packets for the
// TAP itself stay unchanged; others get the Ethernet header of their next hop.
func instructions() asm.Instructions {
	return asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1), // where LoadAbs expects the packet
		asm.LoadMem(asm.R7, asm.R6, skbIfindex, asm.Word),
		// Clear the queue that the TAP recorded, or the underlay device would use only its first TX queue.
		asm.Mov.Imm(asm.R1, 0),
		asm.StoreMem(asm.R6, skbQueue, asm.R1, asm.Word),
		asm.LoadAbs(indexAt, asm.Word), // a shorter packet is dropped
		asm.JEq.Reg(asm.R0, asm.R7, "back"),
		asm.Mov.Reg(asm.R1, asm.R0),
		asm.Mov.Imm(asm.R2, 0), // no explicit next hop: the kernel looks up the route
		asm.Mov.Imm(asm.R3, 0),
		asm.Mov.Imm(asm.R4, 0),
		asm.FnRedirectNeigh.Call(),
		asm.Return(),
		asm.Mov.Reg(asm.R1, asm.R7).WithSymbol("back"),
		asm.Mov.Imm(asm.R2, 0),
		asm.FnRedirect.Call(),
		asm.Return(),
	}
}

// load loads the program into the kernel.
func load() (*ebpf.Program, error) {
	p, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "overlayd_inject", Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: instructions(),
	})
	if err != nil {
		hint := ""
		if errors.Is(err, ebpf.ErrNotSupported) {
			hint = ": this kernel has no bpf_redirect_neigh (Linux 5.10)"
		}
		return nil, fmt.Errorf("loading the BPF program, which needs CAP_BPF and CAP_NET_ADMIN%s: %w", hint, err)
	}
	return p, nil
}

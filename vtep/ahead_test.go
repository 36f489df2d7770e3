package vtep

import (
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	bpf "github.com/cilium/ebpf/link"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestProgramAhead attaches a foreign program that consumes incoming packets first. The status names it until it is
// detached.
func TestProgramAhead(t *testing.T) {
	p := newPair(t)
	p.enter(t, 0)
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name: "somebody", Type: ebpf.SchedCLS, License: "GPL", Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}, // TCX_PASS
	})
	linktest.Must(t, err)
	defer prog.Close()
	other, err := bpf.AttachTCX(bpf.TCXOptions{
		Interface: linktest.Device(t, "eth0").Attrs().Index, Program: prog, Attach: ebpf.AttachTCXIngress,
	})
	linktest.Must(t, err)
	defer other.Close()
	hosts := p.startBoth(t, "IPv4")
	said := func(h *host) string {
		for _, f := range h.tell("status").Status.Features {
			if f.Name == FeatureFastPath {
				return f.Reason
			}
		}
		return ""
	}
	p.enter(t, 0)
	linktest.Await(t, "word of the program ahead", func() bool {
		echo(t, overlay(1))
		return strings.Contains(said(hosts[0]), "eth0 (somebody)")
	})
	if why := said(hosts[1]); why != "" {
		t.Errorf("the other host, which has no such program, says %q", why)
	}
	linktest.Must(t, other.Close())
	linktest.Await(t, "end of that", func() bool {
		echo(t, overlay(1))
		return said(hosts[0]) == "" && fastIn(hosts[0].network()) > 0
	})
}

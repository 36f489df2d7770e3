package scene

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"strings"

	"golang.org/x/net/bpf"

	"github.com/overlayd/overlayd/bench/capture"
	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
)

// wire counts matching packets while a script sends traffic. The check fails if the script does: no traffic proves nothing.
func (s *Scene) wire(ctx context.Context, w lesson.Wire) (Result, error) {
	ns, _, err := s.Lab.Place(w.On)
	if err != nil {
		return Result{}, err
	}
	filter, err := compile(ctx, w.Filter)
	if err != nil {
		return Result{}, fmt.Errorf("%s: the wire check near line %d: %w", s.Lesson.Where(w.While.File), w.While.Line, err)
	}
	direction, count := capture.Both, 0
	if w.Received {
		direction = capture.Received
	}
	c, err := capture.Open(ns, w.Device, direction, func(p *capture.Packet) {
		if n, _ := filter.Run(p.Data); n > 0 && bytes.Contains(p.Data, []byte(w.Contains)) {
			count++
		}
	})
	if err != nil {
		return Result{Saw: fmt.Sprintf("no device %s on %s", w.Device, w.On)}, nil
	}
	sent, err := s.script(ctx, w.While)
	missed := c.Stats().Missed
	if err := cmp.Or(err, c.Stop()); err != nil {
		return Result{}, err
	}
	switch {
	case !sent.OK:
		return Result{Saw: "that the test traffic did not pass"}, nil
	case count == 0 && missed > 0:
		return Result{Saw: "too much other traffic to tell"}, nil
	case count == 0:
		return Result{OK: w.None, Saw: "none"}, nil
	case count == 1:
		return Result{OK: !w.None, Saw: "1 such packet"}, nil
	}
	return Result{OK: !w.None, Saw: fmt.Sprintf("%d such packets", count)}, nil
}

// compile has tcpdump translate a filter, so that teachers and students write the same language.
func compile(ctx context.Context, filter string) (*bpf.VM, error) {
	var errs strings.Builder
	cmd := exec.CommandContext(ctx, "tcpdump", "-y", "EN10MB", "-ddd", "--", filter)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		reason := cmp.Or(strings.TrimSpace(errs.String()), err.Error())
		return nil, fmt.Errorf("the filter %q is wrong (%s): see pcap-filter(7)", filter, reason)
	}
	var program []bpf.Instruction
	for line := range strings.Lines(string(out)) {
		var raw bpf.RawInstruction
		if n, _ := fmt.Sscan(line, &raw.Op, &raw.Jt, &raw.Jf, &raw.K); n == 4 { // the first line has the length
			program = append(program, raw.Disassemble())
		}
	}
	vm, err := bpf.NewVM(program)
	if err != nil {
		return nil, fmt.Errorf("the filter %q needs more than a packet's bytes (%w): match on headers only", filter, err)
	}
	return vm, nil
}

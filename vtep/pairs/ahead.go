package pairs

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/vtep/fastpath"
)

// missedAfter is the age from which an unused ingress entry, whose packets still reach userspace, shows that the
// programs are bypassed.
const missedAfter = sweepEvery / 2

// noteMissed marks an entry that the programs have never used although its packets reach userspace. p.mu is held.
func (p *Forwarder) noteMissed(k *fastpath.ArriveKey, now time.Time) {
	e := p.arrive[*k]
	if frames, _, _ := p.table.Count(e.slot); frames == 0 && now.Sub(e.used) >= missedAfter {
		e.missed = true
	}
}

// missed reports whether the incoming packets of any pair bypass the programs.
func (p *Forwarder) missed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.arrive {
		if e.missed && e.frames == 0 {
			return true
		}
	}
	return false
}

// Ahead lists the underlay devices on which other BPF programs run before overlayd's, each as "device (programs)".
func (p *Forwarder) Ahead() []string {
	var all []string
	for index, h := range p.underlayHooks {
		names, err := h.Ahead()
		if err != nil || len(names) == 0 {
			continue
		}
		device := fmt.Sprint("device ", index)
		if i, err := net.InterfaceByIndex(index); err == nil {
			device = i.Name
		}
		all = append(all, fmt.Sprintf("%s (%s)", device, strings.Join(names, ", ")))
	}
	slices.Sort(all)
	return all
}

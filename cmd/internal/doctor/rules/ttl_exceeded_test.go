package rules

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

func TestTTLExceeded(t *testing.T) {
	expired := func(s snap) *facts.KernelDrop {
		d := dropped(s, &s.Host, "IP_INHDR")
		d.Function, d.TTL = "ip_forward", 1
		return d
	}
	byTCP := func(s snap) *facts.Attempts {
		d := expired(s)
		return attempted(s, s.Inner[0], netip.AddrPortFrom(d.Destination, d.Port).String(), facts.NoAnswer)
	}
	check(t,
		row{"a loop", func(s snap) { expired(s).Ingress = flannel1 }, "loss ttl_exceeded", "through flannel.1|a routing loop"},
		row{"a small TTL", func(s snap) { expired(s) }, "loss ttl_exceeded", "small TTL"},
		row{"traceroute", func(s snap) { d := expired(s); d.Protocol, d.Port = unix.IPPROTO_UDP, 33434 }, "", ""},
		row{"mtr by TCP", func(s snap) { a := byTCP(s); a.Trace.Answered, a.Trace.Arrived = true, true }, "risk attempts", ""},
		row{"the test packet expires too", func(s snap) { byTCP(s) }, "loss ttl_exceeded", ""},
		row{"mtr by ping beside a dead server", func(s snap) {
			d := expired(s)
			d.Protocol, d.Port, d.First = unix.IPPROTO_ICMP, 0, d.Last.Add(-time.Minute)
			attempted(s, s.Inner[0], "192.168.7.9:443", facts.NoAnswer)
		}, "risk ttl_exceeded, risk unanswered", ""},
		row{"over", func(s snap) { ago(expired(s), 10) }, "", ""},
	)
}

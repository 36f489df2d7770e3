//go:build e2e

package interop

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	virtualIP   = "10.96.0.10"
	nodePort    = 30080
	pairsAsked  = 1000
	atOnceAsked = 8
)

// services reaches containers through a virtual address and a node port. As with kube-proxy, rules in the host's
// namespace DNAT each connection to one of several servers.
func services(t *testing.T, all []*member, containers []*container, outsider *member) {
	rules := func(servers ...*container) {
		t.Helper()
		var m []string
		for i, c := range servers {
			m = append(m, fmt.Sprintf("%d : %v", i, c.ip))
		}
		to := fmt.Sprintf("dnat to numgen random mod %d map { %s } : 80", len(servers), strings.Join(m, ", "))
		var b strings.Builder
		b.WriteString("table ip services\ndelete table ip services\ntable ip services {\n")
		for _, hook := range []string{"prerouting", "output"} {
			fmt.Fprintf(&b, "chain %s { type nat hook %s priority -100\n", hook, hook)
			for _, protocol := range []string{"tcp", "udp"} {
				fmt.Fprintf(&b, "ip daddr %s %s dport 80 %s\nfib daddr type local %s dport %d %s\n", virtualIP, protocol, to, protocol, nodePort, to)
			}
			b.WriteString("}\n")
		}
		b.WriteString("}\n")
		for _, m := range all {
			on(t, m.host, func() error {
				cmd := exec.Command("nft", "-f", "-")
				cmd.Stdin = strings.NewReader(b.String())
				if out, err := cmd.CombinedOutput(); err != nil {
					return fmt.Errorf("%w: %s", err, out)
				}
				return nil
			})
		}
	}
	answers := func(client place, to string) {
		t.Helper()
		for _, protocol := range []string{"tcp", "udp"} {
			settled(t, "an answer from "+to+" by "+protocol, func() (bool, string) {
				got := ""
				on(t, client, func() error { got = linktest.Ask(t, protocol, netip.MustParseAddrPort(to)); return nil })
				return got != "", "nothing"
			})
		}
	}
	for _, server := range containers { // here, there, and the client itself
		rules(server)
		for i, client := range containers {
			answers(client, virtualIP+":80")
			answers(all[i].host, virtualIP+":80")
		}
		for _, m := range all {
			answers(outsider.host, fmt.Sprintf("%s:%d", m.address(), nodePort))
		}
	}

	// Resolvers send two queries at once from one socket, and conntrack sees both as new.
	rules(containers...)
	var late, lost int
	var mu sync.Mutex
	var asking sync.WaitGroup
	on(t, containers[0], func() error {
		slots := make(chan struct{}, atOnceAsked)
		for range pairsAsked {
			slots <- struct{}{}
			c, err := net.Dial("udp4", virtualIP+":80") // here, as goroutines are not in the container's namespace
			if err != nil {
				return err
			}
			asking.Go(func() {
				defer func() { c.Close(); <-slots }()
				began := time.Now()
				var both sync.WaitGroup
				for range 2 {
					both.Go(func() { _, _ = c.Write([]byte("?")) }) // a failure shows as a missing reply
				}
				both.Wait()
				_ = c.SetReadDeadline(began.Add(linktest.Patience))
				got := 0
				for b := make([]byte, 64); got < 2; got++ {
					if _, err := c.Read(b); err != nil {
						break
					}
				}
				mu.Lock()
				defer mu.Unlock()
				lost += 2 - got
				if time.Since(began) > time.Second {
					late++
				}
			})
		}
		asking.Wait()
		return nil
	})
	if t.Logf("of %d pairs of questions, %d took more than a second", pairsAsked, late); lost > 0 {
		t.Errorf("%d of %d questions to a virtual address were not answered", lost, 2*pairsAsked)
	}
	for _, m := range all {
		on(t, m.host, func() error { return exec.Command("nft", "delete", "table", "ip", "services").Run() })
	}
}

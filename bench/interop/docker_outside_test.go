//go:build e2e

package interop

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// dockerOutside checks egress and inbound traffic through Docker's bridge for a container on a cluster network. An
// internal network must block both.
func dockerOutside(t *testing.T, a *dockerHost, b *member) {
	a.has(network)
	on(t, b.host, func() error { linktest.Serve(t, 8099); return nil })
	out := func(container string) string {
		got, _ := a.run("exec", container, "busybox", "sh", "-c", "busybox nc -w 5 "+b.address()+" 8099 </dev/null 2>/dev/null") // a failure shows as empty output
		return got
	}
	a.docker("run", "--detach", "--name", "open", "--network", network, "--publish", "8080:80", engine.Image, "busybox", "httpd", "-f")
	settled(t, "the published port", func() (ok bool, state string) {
		on(t, b.host, func() error {
			c, err := net.DialTimeout("tcp", a.address()+":8080", time.Second)
			if state = fmt.Sprint(err); err != nil {
				return nil
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(5 * time.Second)) // a failure shows in the read
			_, _ = io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
			answer, _ := io.ReadAll(c)
			state = string(answer)
			return nil
		})
		return strings.HasPrefix(state, "HTTP/1"), state
	})
	settled(t, "the way out", func() (bool, string) { got := out("open"); return got == a.address(), got })

	const quiet = "quiet"
	a.ctl("network", "create", quiet, "--subnet", "10.44.0.0/24", "--internal")
	a.has(quiet)
	a.sleeper("closed", "--network", quiet, dnsFlag)
	a.sleeper("friend", "--network", quiet)
	a.reaches("closed", "friend")
	if got := out("closed"); got != "" {
		t.Errorf("a container on an internal network is seen outside as %s", got)
	}
	a.ctl("network", "update", quiet, "--internal=false")
	settled(t, "the container that is in the way to be named", func() (bool, string) {
		text := a.ctl("cluster", "status")
		return strings.Contains(text, "network quiet now differs in its egress setting"), text
	})
	a.docker("rm", "--force", "open", "closed", "friend")
	a.ctl("network", "update", quiet, "--metadata") // any change makes the daemon check the engine now
	settled(t, "the network in the engine to have a way out", func() (bool, string) {
		got, err := a.run("network", "inspect", "--format", "{{.Internal}}", quiet)
		return err == nil && got == "false", got
	})
	a.ctl("network", "rm", quiet)
}

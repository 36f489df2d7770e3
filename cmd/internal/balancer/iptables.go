package balancer

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"time"
)

// forwardCheck is how often the rules in the FORWARD chain are checked.
const forwardCheck = 30 * time.Second

// forwardRules lets the routing mesh pass the FORWARD chain, whose policy Docker sets to DROP. An accept in another table
// cannot do that. The rules are appended, so those of DOCKER-USER still come first. They are written with the host's iptables,
// as Docker's are, because only that knows the backend in use.
type forwardRules struct {
	device  string // that has rules; "" = none
	checked time.Time
}

// ensure makes device the only one with rules.
func (f *forwardRules) ensure(device string) error {
	if device == f.device && time.Since(f.checked) < forwardCheck {
		return nil
	}
	for _, direction := range []string{"-i", "-o"} {
		if f.device != "" && f.device != device {
			_ = iptables("-D", direction, f.device) // the rule may be gone
		}
		if device != "" && iptables("-C", direction, device) != nil {
			if err := iptables("-A", direction, device); err != nil {
				return err
			}
		}
	}
	f.device, f.checked = device, time.Now()
	return nil
}

func iptables(action, direction, device string) error {
	out, err := exec.Command("iptables", "--wait", "2", action, "FORWARD", direction, device, "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT").CombinedOutput()
	if err != nil && !errors.Is(err, exec.ErrNotFound) { // without iptables, Docker has set no policy
		return fmt.Errorf("accept published ports in the FORWARD chain of iptables: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}

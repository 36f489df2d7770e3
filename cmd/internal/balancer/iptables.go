package balancer

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
)

// forwardCheck is how often the rules in the FORWARD chain are checked.
const forwardCheck = 30 * time.Second

// forwardRules lets the routing mesh pass the FORWARD chain, whose policy Docker sets to DROP. An accept in another table
// cannot do that. The rules follow the jump to DOCKER-USER, as those of Docker's mesh do.
// They are written with the host's iptables, because only that knows the backend in use.
type forwardRules struct {
	device  string // the device that has rules; "" = none
	checked time.Time
}

// ensure makes device the only one with rules.
func (f *forwardRules) ensure(device string) error {
	if device == f.device && time.Since(f.checked) < forwardCheck {
		return nil
	}
	for _, direction := range []string{"-i", "-o"} {
		if f.device != "" && f.device != device {
			_ = accept(direction, f.device, "-D", "FORWARD") // the rule may be gone
		}
		if device != "" && accept(direction, device, "-C", "FORWARD") != nil {
			if err := accept(direction, device, "-I", "FORWARD", behindUserRules()); err != nil {
				return err
			}
		}
	}
	f.device, f.checked = device, time.Now()
	return nil
}

// behindUserRules returns the number of the rule that follows the jump to DOCKER-USER, or 1.
func behindUserRules() string {
	out, _ := exec.Command("iptables", "--wait", "2", "-S", "FORWARD").Output() // the insertion reports a failure
	rules := slices.DeleteFunc(strings.Split(string(out), "\n"), func(line string) bool { return !strings.HasPrefix(line, "-A ") })
	return strconv.Itoa(slices.Index(rules, "-A FORWARD -j DOCKER-USER") + 2)
}

// accept runs a command of iptables for one of the two rules.
func accept(direction, device string, command ...string) error {
	out, err := exec.Command("iptables", append(command, "--wait", "2", direction, device, "-m", "conntrack", "--ctstate", "DNAT", "-j", "ACCEPT")...).CombinedOutput()
	if err != nil && !errors.Is(err, exec.ErrNotFound) { // without iptables, Docker has set no policy
		return fmt.Errorf("accept published ports in the FORWARD chain of iptables: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}

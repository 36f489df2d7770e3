package compare

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

// recordedSettings returns the sysctls that affect the results. They are read in a lab host's namespace.
func recordedSettings() []string {
	return []string{"net.core.default_qdisc", "net.ipv4.tcp_congestion_control", "net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem"}
}

// congestionSysctl is the sysctl for a network namespace's default congestion control.
const congestionSysctl = "net/ipv4/tcp_congestion_control"

// checkCongestion returns an error unless the congestion control is available and allowed outside the initial network
// namespace. An empty name means the machine's default.
func checkCongestion(name string) error {
	if name == "" {
		return nil
	}
	lists := make(map[string][]string)
	for _, which := range []string{"available", "allowed"} {
		text, err := sysctl.Read("net/ipv4/tcp_" + which + "_congestion_control")
		if err != nil {
			return fmt.Errorf("check whether the kernel has the congestion control %q: %w", name, err)
		}
		lists[which] = strings.Fields(text)
	}
	switch {
	case !slices.Contains(lists["available"], name):
		return fmt.Errorf("the kernel has no congestion control %q: it has %s; others are modules, such as tcp_%s, which modprobe loads",
			name, strings.Join(lists["available"], ", "), name)
	case !slices.Contains(lists["allowed"], name):
		return fmt.Errorf("the kernel keeps the congestion control %q from network namespaces other than the first: "+
			"allow it with sysctl net.ipv4.tcp_allowed_congestion_control=%q",
			name, strings.Join(append(lists["allowed"], name), " "))
	}
	return nil
}

// thisMachine describes the machine on which overlayctl runs.
func thisMachine() report.Environment {
	e := report.Environment{
		CPU:        benchhost.CPUModel(),
		Cores:      runtime.NumCPU(),
		Governor:   readWord("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
		Go:         runtime.Version(),
		Overlayctl: api.VersionLine(api.BuildVersion()),
		Settings:   make(map[string]string),
	}
	e.Kernel, e.Architecture = benchhost.Kernel()
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for a bad pointer
	e.MemoryBytes = uint64(info.Totalram) * uint64(info.Unit)
	return e
}

// describe records the machine and the wires of the contenders.
func (a *labSet) describe() (report.Environment, error) {
	e := thisMachine()
	host := a.labs[0].lab.Hosts()[0]
	if err := host.Do(func() error {
		for _, name := range recordedSettings() {
			// Global sysctls are not visible in a lab host's namespace.
			if v := sysctl.Get(strings.ReplaceAll(name, ".", "/")); v != "" {
				e.Settings[name] = strings.Join(strings.Fields(v), " ")
			}
		}
		return nil
	}); err != nil {
		return e, err
	}
	for _, s := range a.labs {
		if slices.ContainsFunc(e.Wires, func(w report.Wire) bool { return w.Name == s.wire.name }) {
			continue
		}
		w, err := describeWire(s.wire, s.lab.Hosts()[0])
		if err != nil {
			return e, err
		}
		e.Wires = append(e.Wires, w)
	}
	return e, nil
}

// describeWire inspects one end of the wire. Both ends have the same settings.
func describeWire(w wire, h *testbed.Host) (report.Wire, error) {
	out := report.Wire{Name: w.name, About: w.about}
	var err error
	out.MTU, err = h.MTU(underlayDevice)
	if err != nil {
		return out, err
	}
	err = h.Do(func() error {
		out.Offloads, _, err = benchhost.Offloads(underlayDevice)
		return err
	})
	if err != nil {
		return out, fmt.Errorf("read the offloads of %s of %s: %w", underlayDevice, h.Name(), err)
	}
	return out, nil
}

// readWord returns the content of a small procfs or sysfs file, or "" if it cannot be read.
func readWord(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	return strings.Join(strings.Fields(string(text)), " ")
}

package testbed

import (
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
)

// Start starts a command with the host's network namespace and hostname. It shares this process's mounts.
func (h *Host) Start(cmd *exec.Cmd) error {
	return osthread.Disposable(func() error {
		if err := osthread.EnterNetwork(int(h.handle)); err != nil {
			return err
		}
		if err := setHostname(h.name); err != nil {
			return err
		}
		return cmd.Start() // forked from this thread
	})
}

// setHostname gives the calling thread its own hostname, which its children inherit.
func setHostname(name string) error {
	if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
		return fmt.Errorf("take the host name %s: %w", name, err)
	}
	if err := unix.Sethostname([]byte(name)); err != nil {
		return fmt.Errorf("take the host name %s: %w", name, err)
	}
	return nil
}

// Kind returns the host's VXLAN implementation on a network, or "" if it is not a member.
func (h *Host) Kind(network string) Kind { return h.members[network] }

// Device is the name of the interface of a network on this host.
func (h *Host) Device(network string) string { return deviceName(network) }

// Overlay returns the host's address in a network's first subnet, or the zero Addr if it is not a member.
func (h *Host) Overlay(network string) netip.Addr {
	if all := h.Overlays(network); len(all) > 0 {
		return all[0]
	}
	return netip.Addr{}
}

// Overlays returns the host's addresses on a network, one per subnet in scenario order.
func (h *Host) Overlays(network string) []netip.Addr {
	var out []netip.Addr
	for _, p := range h.overlay[network] {
		out = append(out, p.Addr())
	}
	return out
}

// Underlay returns the host's addresses on eth0.
func (h *Host) Underlay() []netip.Prefix { return h.spec.Underlay }

// Spec returns the host's entry in the scenario.
func (h *Host) Spec() HostSpec { return *h.spec }

// RunsOverlayd reports whether the host has a daemon.
func (h *Host) RunsOverlayd() bool { return h.lab.scenario.runsOverlayd(h.name) }

// PID returns the process ID of the host's daemon, or 0 if it is not running.
func (h *Host) PID() int {
	h.lab.mu.Lock()
	defer h.lab.mu.Unlock()
	if h.daemon.PID == 0 || !h.daemon.alive() {
		return 0
	}
	return h.daemon.PID
}

// Socket is the path of the local API of the host's overlayd.
func (h *Host) Socket() string { return filepath.Join(h.dir, socketFile) }

// DataDir returns the daemon's data directory on a cluster host.
func (h *Host) DataDir() string { return filepath.Join(h.dir, dataDir) }

// ConfigPath returns the path of the daemon's configuration file. A cluster host has one only if Options.Config is set
// for it.
func (h *Host) ConfigPath() string { return filepath.Join(h.dir, configFile) }

// LogPath is the path of the log of the host's overlayd. It is gone after Close.
func (h *Host) LogPath() string { return filepath.Join(h.dir, logFile) }

// LogTail returns the end of the daemon's log with a leading separator, to append to an error message.
func (h *Host) LogTail() string { return tail(h.LogPath()) }

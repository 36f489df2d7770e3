package kube

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/internal/route"
)

const (
	// leaseDir is where host-local keeps its leases. It is empty after a reboot, which has ended all pods.
	leaseDir = "/run/overlayd/leases"
	// sandboxTime is how long a runtime may take to start a sandbox that has its address.
	sandboxTime = 2 * time.Minute
)

// lease is an address that host-local has given to a pod. Its file is DIR/NETWORK/ADDRESS.
type lease struct {
	file, network string
	address       netip.Addr
}

func leases(dir string) (all []lease) {
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*")) // the pattern is valid
	for _, file := range files {
		if a, err := netip.ParseAddr(filepath.Base(file)); err == nil {
			all = append(all, lease{file, filepath.Base(filepath.Dir(file)), a})
		}
	}
	return all
}

var sandboxID = regexp.MustCompile(`^[0-9a-f]{64}\b`)

// sandbox returns the runtime's ID of the pod's sandbox, or "".
func (l lease) sandbox() string {
	data, _ := os.ReadFile(l.file) // the pod may have ended
	return string(sandboxID.Find(data))
}

// restartStrays restarts the pods that have addresses of a former podCIDR. After a reboot they start by the old conflist, before
// the agent runs. No other node reaches them, and they hide the pods that have these addresses now.
//
// The kubelet replaces a sandbox whose pause process has ended, so the agent needs no permission to delete pods.
func restartStrays(dir string, subnets, blocks []netip.Prefix, log *slog.Logger) error {
	var left []netip.Addr
	for _, l := range leases(dir) {
		if !convert.Contains(subnets, l.address) || convert.Contains(blocks, l.address) {
			continue
		}
		if killSandbox(l.sandbox()) {
			log.Warn("restarting a pod that has an address of a former podCIDR", "address", l.address)
		} else if info, err := os.Stat(l.file); err == nil && time.Since(info.ModTime()) > sandboxTime && !routedToVeth(l.address) {
			if err := os.Remove(l.file); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("cannot remove the lease of a pod that has ended: %w", err)
			}
			continue
		}
		left = append(left, l.address)
	}
	if len(left) > 0 {
		return &problem{strayPods, fmt.Sprintf("pods have addresses of a former podCIDR, such as %v, so other nodes do not reach them", left[0]),
			"delete these pods if the kubelet does not restart them"}
	}
	return nil
}

// killSandbox ends the pause process, whose cgroup is named after the sandbox. It reports whether there was one.
func killSandbox(id string) (killed bool) {
	if id == "" {
		return false
	}
	entries, _ := os.ReadDir("/proc") // the node's, by hostPID
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		p, err := os.FindProcess(pid) // first, because its pidfd guards against the reuse of the PID
		if err != nil {
			continue
		}
		if groups, _ := os.ReadFile(filepath.Join("/proc", e.Name(), "cgroup")); inSandbox(groups, id) && p.Kill() == nil {
			killed = true
		}
		_ = p.Release() // it fails only on Windows
	}
	return killed
}

// inSandbox reads /proc/PID/cgroup. The cgroup of CRI-O's monitor has the ID too.
func inSandbox(groups []byte, id string) bool {
	return bytes.Contains(groups, []byte(id)) && !bytes.Contains(groups, []byte("conmon"))
}

// routedToVeth reports whether a pod of this node has an address. In doubt it reports true.
func routedToVeth(a netip.Addr) bool {
	routes, err := route.Main()
	return err != nil || slices.ContainsFunc(routes, func(r netlink.Route) bool { return route.Destination(&r) == netip.PrefixFrom(a, a.BitLen()) })
}

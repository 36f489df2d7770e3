package dockerapi

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// activation tells whether a connection would make systemd start the engine. That is so while systemd holds the listening
// socket and dockerd does not. It includes the time in which dockerd stops its containers.
type activation struct {
	socket string

	mu           sync.Mutex
	fd, listener string // dockerd's descriptor in /proc at the last check, and its target
}

func (a *activation) stopped() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if target, err := os.Readlink(a.fd); err == nil && target == a.listener {
		return false
	}
	a.listener = listenerAt(a.socket)
	if a.listener == "" {
		return false
	}
	systemd := false
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range processes {
		name, _ := os.ReadFile(dir + "/comm") // the process may have ended
		isSystemd := bytes.HasPrefix(name, []byte("systemd"))
		if !isSystemd && !bytes.HasPrefix(name, []byte("dockerd")) {
			continue
		}
		fds, _ := filepath.Glob(dir + "/fd/*")
		i := slices.IndexFunc(fds, func(fd string) bool { target, _ := os.Readlink(fd); return target == a.listener })
		if i >= 0 && !isSystemd {
			a.fd = fds[i]
			return false
		}
		systemd = systemd || i >= 0
	}
	return systemd
}

// listenerAt returns the socket that listens at a path, as a link in /proc names it, or "".
func listenerAt(path string) string {
	want, err := os.Stat(path)
	if err != nil {
		return ""
	}
	table, _ := os.ReadFile("/proc/net/unix") // without it nothing is known
	for line := range strings.Lines(string(table)) {
		const flags, inode, name, listening = 3, 6, 7, "00010000"
		if f := strings.Fields(line); len(f) > name && f[flags] == listening && filepath.Base(f[name]) == want.Name() {
			if file, _ := os.Stat(f[name]); os.SameFile(file, want) {
				return "socket:[" + f[inode] + "]"
			}
		}
	}
	return ""
}

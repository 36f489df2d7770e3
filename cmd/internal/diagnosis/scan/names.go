package scan

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// containerName returns the hostname of a container, which for a pod is its name. A namespace that somebody has named keeps that name.
func containerName(f nsfile.File, hostname string) string {
	if hasChosenName(f) || f.PID == 0 {
		return filepath.Base(f.Path)
	}
	return cmp.Or(hostname, "of process "+strconv.Itoa(f.PID))
}

func hasChosenName(f nsfile.File) bool {
	const uuidLen = len("00000000-0000-0000-0000-000000000000")
	base := filepath.Base(f.Path)
	generated := strings.HasPrefix(base, "cni-") || strings.HasPrefix(base, "netns-") || len(base) >= uuidLen
	return filepath.Dir(f.Path) == netname.Dir && !generated
}

// hostnameOf returns "" unless a process has a UTS namespace of its own.
func hostnameOf(pid int) string {
	uts := fmt.Sprintf("/proc/%d/ns/uts", pid)
	if pid == 0 || nsfile.Inode(uts) == nsfile.Inode("/proc/self/ns/uts") {
		return ""
	}
	var names unix.Utsname
	err := osthread.Disposable(func() error {
		file, err := os.Open(uts)
		if err != nil {
			return err
		}
		defer file.Close()
		return cmp.Or(unix.Setns(int(file.Fd()), unix.CLONE_NEWUTS), unix.Uname(&names))
	})
	if err != nil {
		return ""
	}
	return unix.ByteSliceToString(names.Nodename[:])
}

// nameByMAC gives each container the name that belongs to one of its MAC addresses.
func nameByMAC(names map[string]string, inner []*facts.Namespace) {
	for _, n := range inner {
		i := slices.IndexFunc(n.Links, func(l facts.Link) bool { return l.MAC != "" && names[l.MAC] != "" })
		if i >= 0 && n.Role == facts.Container {
			n.Name = names[n.Links[i].MAC]
		}
	}
}

// Name applies the names of the engines to containers and overlay networks.
func Name(all facts.Containers, inner []*facts.Namespace) {
	names, networks := map[string]string{}, map[string]string{}
	for _, c := range all {
		if !c.Runs() || c.Infra || c.Joins != "" { // a pod of Podman keeps its host name
			continue
		}
		for _, m := range c.Networks {
			names[m.MAC], networks[m.NetworkID] = c.Name, m.Network
		}
	}
	nameByMAC(names, inner)
	nameOverlays(networks, inner)
}

// nameStarted applies the names of the engines to containers that Starts has found. Those that have stopped again have no MAC address
// for their engine, so their host name counts if it is unique.
func nameStarted(all facts.Containers, started []*facts.Namespace) {
	byHostname := map[string][]string{}
	for _, c := range all {
		if c.Joins == "" && !c.Infra {
			byHostname[c.Hostname] = append(byHostname[c.Hostname], c.Name)
		}
	}
	for _, n := range started {
		names := byHostname[n.Name]
		switch {
		case len(names) == 1:
			n.Name = names[0]
		case Exists(n): // otherwise another container may have got its MAC address
			Name(all, []*facts.Namespace{n})
		}
	}
	// A run may end before anybody sees its process. The engines give the next run the same address.
	for _, n := range started {
		i := slices.IndexFunc(started, func(other *facts.Namespace) bool {
			c := all.Named(other.Name)
			return c != nil && c.Restarts > 0 && slices.Equal(other.Addresses(), n.Addresses())
		})
		if i >= 0 && n.Name == filepath.Base(n.Path) && !hasChosenName(nsfile.File{Path: n.Path}) {
			n.Name = started[i].Name
		}
	}
}

// nameOverlays names the namespaces of Docker's overlay networks. networks maps the ID of a network to its name.
func nameOverlays(networks map[string]string, inner []*facts.Namespace) {
	byInode := (&facts.Snapshot{Inner: inner}).ByInode()
	inIngressSandbox := func(i facts.Interface) bool { return i.Container.Name == "ingress_sbox" }
	for _, n := range inner {
		if n.Role != facts.Overlay {
			continue
		}
		if slices.ContainsFunc(n.Attached(byInode), inIngressSandbox) {
			n.Name = "ingress" // it may have no container
		}
		_, short, ok := strings.Cut(filepath.Base(n.Path), "-") // Docker names the file 1-ID
		if !ok {
			continue
		}
		for id, network := range networks {
			if strings.HasPrefix(id, short) {
				n.Name = network
			}
		}
	}
}

package collect

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// findFocus returns the namespace that a text names. It may be none of containers. It has only a name if the container is about to restart.
func findFocus(text string, containers []*facts.Namespace, s *facts.Snapshot) (*facts.Namespace, error) {
	file, name := nsfile.File{}, ""
	c := s.Containers.Find(text)
	if c != nil && c.Runs() && !c.Inspected { // the scan has its name
		text = c.Name
	}
	switch named := withName(containers, text); {
	case c != nil && c.Namespace != 0:
		file, name = scan.FileOf(c), c.Name
	case len(named) == 1:
		return named[0], nil
	case len(named) > 1:
		return nil, api.Errorf(api.Invalid, "container", "%w", Ambiguous(text, named))
	default:
		file.Path = text
		if !filepath.IsAbs(text) {
			file.Path = filepath.Join(netname.Dir, filepath.Base(text))
		}
		file.Inode = nsfile.Inode(file.Path)
	}
	if file.Inode == nsfile.Inode("/proc/self/ns/net") {
		return nil, api.Errorf(api.Refused, "container",
			"%s uses the host's network, so its attempts cannot be told from the host's: run doctor without --container",
			printable.Quote(text))
	}
	if i := slices.IndexFunc(containers, func(n *facts.Namespace) bool { return n.Inode == file.Inode }); i >= 0 {
		return containers[i], nil
	}
	if n := scan.Read(file, name); n != nil {
		return n, nil
	}
	if c != nil && (c.Status == facts.Restarting || c.KeepsRestarting(time.Now())) {
		return &facts.Namespace{Role: facts.Container, Name: c.Name}, nil
	}
	if c != nil && !c.Runs() {
		return nil, api.Errorf(api.NotFound, "container", "%s %s: see `%s`", printable.Quote(c.Name), c.Condition(time.Now()), c.Logs())
	}
	return nil, api.Errorf(api.NotFound, "container",
		"no running container, pod or network namespace of this host has the name %s: run doctor on its host", printable.Quote(text))
}

// withName returns the containers with a name or an address. If there are none, it tries the tasks of a Swarm service, and then the
// part of NETWORK/NAME or NAMESPACE/POD after the slash.
func withName(containers []*facts.Namespace, text string) []*facts.Namespace {
	address, _ := netip.ParseAddr(text) // a name matches no address
	_, short, qualified := strings.Cut(text, "/")
	for _, matches := range []func(*facts.Namespace) bool{
		func(n *facts.Namespace) bool { return n.Name == text || slices.Contains(n.Addresses(), address) },
		func(n *facts.Namespace) bool { return strings.HasPrefix(n.Name, text+".") },
		func(n *facts.Namespace) bool { return qualified && !filepath.IsAbs(text) && n.Name == short },
	} {
		found := slices.DeleteFunc(slices.Clone(containers), func(n *facts.Namespace) bool { return !matches(n) })
		if len(found) > 0 {
			return found
		}
	}
	return nil
}

// Ambiguous returns the error for a text that names several containers.
func Ambiguous(text string, found []*facts.Namespace) error {
	var choices []string
	for _, n := range found {
		choices = append(choices, fmt.Sprintf("%s (%s)", n.Path, n.Name))
	}
	return fmt.Errorf("%s may be any of %s: choose one", printable.Quote(text), printable.List(choices))
}

// errStopped is the error for a focus that has not run all the time. state may be nil.
func errStopped(name string, state *facts.ContainerState) error {
	what, advice := "has stopped while doctor watched it", "see its log"
	if state != nil {
		advice = "see `" + state.Logs() + "`"
	}
	if state.KeepsRestarting(time.Now()) {
		what = state.Condition(time.Now()) + ", and doctor saw none of its attempts fail"
		advice += ", or give --watch a longer time"
	}
	return api.Errorf(api.Refused, "container", "%s %s: %s", printable.Quote(name), what, advice)
}

// describeFocus adds the published ports that overlayd and the engines know.
func describeFocus(o Options, n *facts.Namespace, all facts.Containers) *facts.Focus {
	f := &facts.Focus{Name: n.Name, Namespace: n.Inode, Addresses: n.Addresses()}
	for _, l := range n.Links {
		f.Published = append(f.Published, o.Published[l.MAC]...)
	}
	if c := all.Named(n.Name); c != nil {
		f.Published = append(f.Published, c.Published...)
	}
	return f
}

// concernsFocus reports whether some attempts are those of the focus, or go to it by its address, its name or a port of the host.
func concernsFocus(host *facts.Namespace, f *facts.Focus, a *facts.Attempts) bool {
	to := a.Server.Addr()
	switch {
	case a.Namespace == f.Namespace, a.Changing && a.Container == f.Name, slices.Contains(f.Addresses, to):
		return true
	case a.Meant != nil:
		return a.Meant.Container == f.Name
	case a.Protocol == facts.DNS && a.Name == f.Name:
		return a.Unsuccessful() > 0
	case to.IsLoopback() && a.Container != "":
		return false
	}
	_, leads := portInFocus(host, f, a)
	return leads
}

// portInFocus returns the port of the focus to which some attempts lead, and false if they lead elsewhere.
func portInFocus(host *facts.Namespace, f *facts.Focus, a *facts.Attempts) (uint16, bool) {
	if slices.Contains(f.Addresses, a.Server.Addr()) {
		return a.Server.Port(), true
	}
	if host.Owner(a.Server.Addr()) == nil {
		return 0, false
	}
	for _, p := range f.Published {
		if p.Covers(a.Protocol, a.Server) {
			return p.To, true
		}
	}
	for _, target := range dnatTargets(host, a) {
		if slices.Contains(f.Addresses, target.Addr()) {
			return target.Port(), true
		}
	}
	return 0, false
}

// dnatTargets returns where the host's DNAT rules lead some attempts. That finds the ports that other programs publish.
func dnatTargets(host *facts.Namespace, a *facts.Attempts) []netip.AddrPort {
	if host.Firewall == nil {
		return nil
	}
	p := firewall.Packet{
		In: host.Owner(a.Server.Addr()).Name, Src: a.Client, Dst: a.Server.Addr(), Protocol: a.Protocol.Number(),
		SrcPort: 49152, DstPort: a.Server.Port(), ToLocal: true,
	}
	nat := host.Firewall.Only(func(c *firewall.Chain) bool { return c.NAT })
	return nat.Through(p, firewall.Prerouting).Targets
}

package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/collect"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// end is a namespace of this host.
type end struct {
	trace.Place
	name       string // without its kind
	addresses  []netip.Prefix
	source     netip.Addr // the address to send from, if FROM is one; invalid = any
	resolvConf string     // its path, if its engine knows it
	bare       bool       // it has no interface but lo
	joined     string     // the container whose network it has joined, if it is bare
}

// host holds the namespaces that FROM and TO can name.
type host struct {
	Options
	node  string
	own   *facts.Namespace
	inner []*facts.Namespace

	engines    engines.Host
	containers facts.Containers // not yet inspected
}

// errUnknown means that a text names nothing on this host.
var errUnknown = errors.New("no container, pod, network namespace or process of this host has that name")

func survey(ctx context.Context, o Options) (h *host, err error) {
	h = &host{Options: o, engines: engines.Host{Docker: o.Docker, Podman: true}}
	h.node, err = os.Hostname()
	if err != nil {
		return nil, err
	}
	s, err := collect.Namespaces(ctx, collect.Options{Engines: h.engines})
	if err != nil {
		return nil, err
	}
	h.own, h.containers = &s.Host, s.Containers
	h.inner = slices.DeleteFunc(s.Inner, func(n *facts.Namespace) bool { return n.Path == "" })
	return h, nil
}

// Knows reports whether this host can watch a connection: its client is here, or it comes from elsewhere to a server here.
func Knows(ctx context.Context, from, to string, o Options) bool {
	h, err := survey(ctx, o)
	if err != nil {
		return false
	}
	client, err := h.find(ctx, from, true)
	if err == nil {
		return client.Path != "" || !strings.Contains(to, "/") // the host's resolver knows no NETWORK/NAME or NAMESPACE/NAME
	}
	src, err := netip.ParseAddr(from)
	if err != nil {
		return false
	}
	server, _, err := h.findServer(ctx, src.Unmap(), to)
	return err == nil && server != nil
}

func endOf(n *facts.Namespace) *end {
	e := &end{Place: trace.Place{Name: strings.TrimPrefix(n.Title(), "the "), Path: n.Path}, name: n.Name}
	if n.Role == facts.Host {
		e.Name, e.name = trace.HostName, "host"
	}
	e.bare = n.Detached()
	for _, l := range n.Links {
		for _, a := range l.Addresses {
			if a.Addr().IsGlobalUnicast() {
				e.addresses = append(e.addresses, a)
			}
		}
	}
	return e
}

// mayBeIn reports whether a pod may belong to a namespace of Kubernetes. The kubelet makes that its first search domain.
func (e *end) mayBeIn(namespace string) bool {
	own, _, known := strings.Cut(cmp.Or(e.resolver().Config().Search...), ".svc.")
	return !known || own == namespace
}

func (e *end) resolver() resolver.Client {
	return resolver.Client{Path: e.Path, ResolvConf: e.resolvConf, Source: e.source}
}

// places returns what to watch: all known namespaces, and the ends.
func (h *host) places(ends ...*end) (all []trace.Place) {
	for _, e := range ends {
		if e != nil && e.Path != "" {
			all = append(all, e.Place)
		}
	}
	for _, n := range h.inner {
		all = append(all, endOf(n).Place)
	}
	return all
}

// find returns the namespace that a text names. A client may also be a process, or the first task of a Swarm service.
func (h *host) find(ctx context.Context, text string, client bool) (*end, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		if h.own.Owner(a.Unmap()) != nil || a.IsLoopback() {
			return endOf(h.own), nil
		}
		return h.only(text, func(n *facts.Namespace) bool { return n.Owner(a.Unmap()) != nil })
	}
	if filepath.IsAbs(text) {
		return h.at(text, "namespace", text)
	}
	e, err := h.findContainer(ctx, text, client)
	if errors.Is(err, errUnknown) {
		return h.findOther(text, client)
	}
	return e, err
}

// findContainer looks for a container or a pod, as NAME or NAMESPACE/NAME. The engines also know those that the scan has not found.
func (h *host) findContainer(ctx context.Context, text string, client bool) (*end, error) {
	namespace, name, qualified := strings.Cut(text, "/")
	e, err := h.only(text, func(n *facts.Namespace) bool {
		return n.Name == text || qualified && n.Name == name && endOf(n).mayBeIn(namespace)
	})
	if qualified {
		return e, err
	}
	c := h.inspect(ctx, text)
	// A server's ID is no name that the client could resolve.
	if c == nil || !client && text != c.Name && c.Engine == facts.Docker {
		return e, err
	}
	if errors.Is(err, errUnknown) {
		if c.PID == 0 {
			return nil, fmt.Errorf("the container %s does not run: start it", c.Name)
		}
		e, err = h.at(scan.FileOf(c).Path, "container", c.Name)
	}
	if err != nil {
		return nil, err
	}
	e.resolvConf = c.ResolvConf
	if c.Joins != "" && e.bare {
		e.joined = h.movedOn(ctx, c.Joins, e)
	}
	return e, nil
}

// movedOn returns the name of a container if it is no longer in the namespace of e, or "".
func (h *host) movedOn(ctx context.Context, container string, e *end) string {
	c := h.inspect(ctx, container)
	switch {
	case c == nil:
		return container
	case c.Namespace == nsfile.Inode(e.Path):
		return ""
	}
	return c.Name
}

// inspect returns the container with a name or an ID, or nil.
func (h *host) inspect(ctx context.Context, text string) *facts.ContainerState {
	c := h.containers.Find(text)
	if c == nil || h.engines.Inspect(ctx, c) != nil {
		return nil
	}
	return c
}

// cutOff returns the step for a client that has no interface, or nil.
func (e *end) cutOff() *overlaydv1.Step {
	switch {
	case !e.bare:
		return nil
	case e.joined != "":
		return verdict.Drops(cause.StepOwnerRestarted, cause.Args{"container": e.name, "owner": e.joined})
	}
	return verdict.Drops(cause.StepOnlyLoopback, nil)
}

// findOther looks for a named namespace, and then for the word "host" and the host's name. For a client, it goes on with
// "localhost", a process ID and a Swarm service.
func (h *host) findOther(text string, client bool) (*end, error) {
	path := filepath.Join(netname.Dir, text)
	if _, err := os.Stat(path); err == nil && !strings.Contains(text, "/") {
		return h.at(path, "namespace", text)
	}
	if text == "host" || text == h.node {
		return endOf(h.own), nil
	}
	if !client {
		return nil, errUnknown
	}
	if text == "localhost" {
		return endOf(h.own), nil
	}
	if _, err := strconv.ParseUint(text, 10, 31); err == nil {
		return h.at("/proc/"+text+"/ns/net", "process", text)
	}
	for _, n := range h.inner {
		if n.Role == facts.Container && isTaskOf(n.Name, text) {
			return endOf(n), nil
		}
	}
	return nil, errUnknown
}

// isTaskOf reports whether a container is a task of a Swarm service, which is named SERVICE.SLOT.ID. text may include the slot.
func isTaskOf(container, text string) bool {
	const taskIDLen = 25
	parts := strings.Split(container, ".")
	isTask := len(parts) >= 3 && len(parts[len(parts)-1]) == taskIDLen
	return isTask && strings.HasPrefix(container, text+".")
}

// only returns the one container that matches.
func (h *host) only(text string, match func(*facts.Namespace) bool) (*end, error) {
	found := slices.DeleteFunc(slices.Clone(h.inner), func(n *facts.Namespace) bool { return n.Role != facts.Container || !match(n) })
	switch len(found) {
	case 0:
		return nil, errUnknown
	case 1:
		return endOf(found[0]), nil
	}
	return nil, collect.Ambiguous(text, found)
}

// at returns the namespace at a path. kind and name apply if it is not known otherwise.
func (h *host) at(path, kind, name string) (*end, error) {
	ns, err := link.OpenNamespace(path)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	for _, n := range append([]*facts.Namespace{h.own}, h.inner...) {
		if n.Inode == nsfile.Inode(path) {
			return endOf(n), nil
		}
	}
	n := scan.Read(nsfile.File{Path: path, Inode: nsfile.Inode(path)}, name)
	if n == nil {
		return nil, fmt.Errorf("cannot enter the network namespace %s: run explain as root", printable.Quote(path))
	}
	e := endOf(n)
	e.Name = kind + " " + name
	return e, nil
}

// sendFrom restricts a client to one of its addresses, if text is that.
func (e *end) sendFrom(text string) {
	a, _ := netip.ParseAddr(text) // a name matches no address
	if i := slices.IndexFunc(e.addresses, func(p netip.Prefix) bool { return p.Addr() == a.Unmap() }); i >= 0 {
		e.source, e.addresses = a.Unmap(), e.addresses[i:i+1]
	}
}

// addressFor returns the address by which a client reaches e: one of a shared subnet if there is one, and rather IPv4.
func (e *end) addressFor(client *end) (best netip.Addr) {
	score := -1
	for _, a := range e.addresses {
		s := 0
		if slices.ContainsFunc(client.addresses, func(own netip.Prefix) bool { return own.Contains(a.Addr()) }) {
			s += 4
		}
		if slices.ContainsFunc(client.addresses, func(own netip.Prefix) bool { return own.Addr().Is4() == a.Addr().Is4() }) {
			s += 2
		}
		if a.Addr().Is4() {
			s++
		}
		if s > score {
			best, score = a.Addr(), s
		}
	}
	return best
}

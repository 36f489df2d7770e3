package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/portspec"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// addTime bounds ADD, CHECK and STATUS. The daemon itself waits 15 s for a leader.
	addTime = 30 * time.Second
	// delTime bounds DEL and GC. After a timeout, the daemon cleans up once the container's namespace is gone.
	delTime = 10 * time.Second
	// startTime is how long ADD and CHECK wait for a daemon that does not listen yet. At boot, runtimes start each container only once.
	startTime = 10 * time.Second
	// retryPause is the time between two attempts.
	retryPause = 200 * time.Millisecond
)

// CNI error codes that the library does not define.
const (
	errNotAvailable uint = 50
)

// session is one invocation by a runtime.
type session struct {
	*config
	args   *arguments
	client *api.Client
	end    string // endpoint name suffix
}

func open(a *skel.CmdArgs) (*session, error) {
	c, args, err := readConfig(a)
	if err != nil {
		return nil, err
	}
	return &session{config: c, args: args, client: api.NewClient(c.Socket), end: attachmentEnd(c.Name, a.ContainerID, a.IfName)}, nil
}

// failed converts a daemon error to a CNI error.
func failed(doing string, err error) error {
	code := types.ErrInternal
	kind, _ := api.Info(err)
	_, absent := errors.AsType[*api.DialError](err)
	switch {
	case absent || kind == overlaydv1.ErrorInfo_KIND_UNAVAILABLE || errors.Is(err, context.DeadlineExceeded):
		code = types.ErrTryAgainLater
	case kind == overlaydv1.ErrorInfo_KIND_INVALID, kind == overlaydv1.ErrorInfo_KIND_NOT_FOUND:
		code = types.ErrInvalidNetworkConfig
	}
	return types.NewError(code, doing, details(err))
}

// details says why a call has failed. A runtime shows this text to its user.
func details(err error) string {
	if !errors.Is(err, context.DeadlineExceeded) {
		return api.Message(err)
	}
	return api.Message(err) + ": overlayd did not answer in time; check this host's load and `overlayctl status`, and try again"
}

// add connects a container.
func add(a *skel.CmdArgs) error {
	ignored := ignoredKeys(a.StdinData)
	warn(ignored)
	out, version, err := addResult(a)
	if e, ok := errors.AsType[*types.Error](err); ok && len(ignored) > 0 { // runtimes drop stderr then, and the key may be the cause
		e.Details += " (" + strings.Join(ignored, "; ") + ")"
	}
	if err != nil {
		return err
	}
	return types.PrintResult(out, version)
}

// addResult does the work of ADD, and returns the version in which the runtime wants the result.
func addResult(a *skel.CmdArgs) (out *current.Result, version string, err error) {
	s, err := open(a)
	if err != nil {
		return nil, "", err
	}
	defer s.client.Close()
	prev, err := previous(s.config)
	if err != nil {
		return nil, "", err
	}
	// `podman network connect` passes the ports of a running container, which that container holds.
	if err := areFree(s.Runtime.publish); err != nil && !hasConmon(a.ContainerID) {
		return nil, "", err
	}
	out, err = s.connect(a)
	if err != nil {
		return nil, "", err
	}
	if err := mark(a, s.Name); err != nil {
		warn([]string{"cannot mark the interface for GC: " + err.Error()})
	}
	return merge(prev, out), s.CNIVersion, nil
}

// warn writes to stderr, which runtimes show or log.
func warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(os.Stderr, "overlayd-cni: warning:", w)
	}
}

// withLink calls f inside a network namespace, with one of its interfaces.
func withLink(netns, name string, f func(netlink.Link) error) error {
	ns, err := link.OpenNamespace(netns)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(func() error {
		l, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		return f(l)
	})
}

// mark notes in the alias of a container's interface which configuration list made it.
func mark(a *skel.CmdArgs, list string) error {
	return withLink(a.Netns, a.IfName, func(l netlink.Link) error { return netlink.LinkSetAlias(l, listMark(list)) })
}

// whenStarted retries a call for up to startTime while the daemon is not listening. Retrying is safe, because such a
// call never reached the daemon.
func whenStarted[In, Out any](call func(context.Context, In) (Out, error), in In) (Out, error) {
	for end := time.Now().Add(startTime); ; time.Sleep(retryPause) {
		ctx, cancel := context.WithTimeout(context.Background(), addTime)
		out, err := call(ctx, in)
		cancel()
		e, absent := errors.AsType[*api.DialError](err)
		if !absent || !errors.Is(e, unix.ENOENT) && !errors.Is(e, unix.ECONNREFUSED) || time.Now().After(end) {
			return out, err
		}
	}
}

// asRanges shortens a long list of ports, which would not fit a request. Runtimes pass a range port by port.
func asRanges(list []string) []string {
	ports := make([]api.PublishedPort, len(list))
	for i, text := range list {
		var err error
		ports[i], err = api.ParsePublished(text)
		if err != nil {
			return list // let the daemon report the error
		}
	}
	return portspec.Format(ports)
}

// areFree returns an error if any of the host ports is in use. Runtimes that reserve ports, such as Podman 4, bind them
// after ADD.
func areFree(ports []string) error {
	for _, text := range ports {
		p, err := api.ParsePublished(text)
		if err != nil {
			return types.NewError(types.ErrInvalidNetworkConfig, "read the port "+text, err.Error())
		}
		if !p.Address.IsValid() {
			p.Address = netip.IPv4Unspecified()
		}
		c, err := link.ReservePort(p.UDP, netip.AddrPortFrom(p.Address, p.Port))
		if err == nil {
			err = c.Close()
		}
		if err != nil {
			return types.NewError(types.ErrInvalidNetworkConfig, "publish "+text, err.Error())
		}
	}
	return nil
}

// connect asks the daemon to attach the container.
func (s *session) connect(a *skel.CmdArgs) (*current.Result, error) {
	res, err := whenStarted(s.client.AddEndpoint, &overlaydv1.AddEndpointRequest{
		Network: s.Network, Netns: a.Netns, Interface: a.IfName, Ips: s.Runtime.IPs, Mac: s.Runtime.MAC,
		Name: attachmentName(cmp.Or(string(s.args.K8S_POD_NAME), a.ContainerID), s.end), Publish: asRanges(s.Runtime.publish),
		Aliases: s.Runtime.aliases, AliasesOptional: true, PublishHeld: true,
		AllowAddresses: s.AllowAddresses, Router: s.Router,
	})
	if err != nil {
		return nil, failed("connect the container to network "+s.Network+" of overlayd", err)
	}
	warn(res.Warnings)
	out, err := result(res.Endpoint, a)
	if err != nil {
		return nil, types.NewError(types.ErrInternal, "read the addresses and routes of the container", err.Error())
	}
	out.DNS = s.DNS
	if own := res.Endpoint.GetResolver(); len(out.DNS.Nameservers) == 0 && own != "" {
		out.DNS.Nameservers = []string{own}
		out.DNS.Options = append(out.DNS.Options, "ndots:0") // try endpoint names before the search domains
	}
	return out, nil
}

// endpoints returns this plugin's local endpoints whose names satisfy pass. An empty network means all networks.
func (s *session) endpoints(ctx context.Context, network string, pass func(name string) bool) ([]*overlaydv1.Endpoint, error) {
	var out []*overlaydv1.Endpoint
	for e, err := range s.client.Endpoints(ctx, network, api.ThisNode) {
		if err != nil {
			return nil, err
		}
		if nameEnd.MatchString(e.GetName()) && pass(e.GetName()) {
			out = append(out, e)
		}
	}
	return out, nil
}

// check compares a container with what ADD returned.
func check(a *skel.CmdArgs) error {
	s, err := open(a)
	if err != nil {
		return err
	}
	defer s.client.Close()
	find := func(ctx context.Context, network string) ([]*overlaydv1.Endpoint, error) {
		return s.endpoints(ctx, network, func(name string) bool { return strings.HasSuffix(name, s.end) })
	}
	all, err := whenStarted(find, s.Network)
	if err != nil {
		return failed("look for the container's endpoint on network "+s.Network+" of overlayd", err)
	}
	if len(all) == 0 {
		return types.NewError(types.ErrUnknownContainer, "the container is not on network "+s.Network+" of overlayd",
			"delete it and add it again")
	}
	want, err := wanted(s.config, a)
	if err != nil {
		return err
	}
	return inside(a, want)
}

// wanted returns the addresses that ADD gave to the interface.
func wanted(c *config, a *skel.CmdArgs) ([]*current.IPConfig, error) {
	if c.RawPrevResult == nil {
		return nil, types.NewError(types.ErrInvalidNetworkConfig, "CHECK needs the result of ADD", "the configuration has no prevResult")
	}
	prev, err := previous(c)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(prev.IPs, func(ip *current.IPConfig) bool {
		if ip.Interface == nil || *ip.Interface < 0 || *ip.Interface >= len(prev.Interfaces) {
			return true
		}
		i := prev.Interfaces[*ip.Interface]
		return i.Name != a.IfName || i.Sandbox == "" // an earlier plugin may list a device of the host with the same name
	}), nil
}

// inside verifies that the container's interface exists and has the expected addresses.
func inside(a *skel.CmdArgs, want []*current.IPConfig) error {
	ns, err := link.OpenNamespace(a.Netns)
	if err != nil {
		return types.NewError(types.ErrInvalidNetNS, "open the container's network namespace", err.Error())
	}
	defer ns.Close()
	return ns.Do(func() error {
		i, err := net.InterfaceByName(a.IfName)
		if err != nil {
			return types.NewError(types.ErrUnknownContainer, "the container has no interface "+a.IfName, "delete it and add it again")
		}
		there, err := i.Addrs()
		if err != nil {
			return types.NewError(types.ErrInternal, "list the addresses of "+a.IfName, err.Error())
		}
		for _, w := range want {
			if !slices.ContainsFunc(there, func(a net.Addr) bool { return a.String() == w.Address.String() }) {
				return types.NewError(types.ErrUnknownContainer, fmt.Sprintf("%s has no address %v any more", a.IfName, w.Address.String()),
					"delete it and add it again")
			}
		}
		return nil
	})
}

// status reports whether ADD can succeed. It ignores a missing leader: an election takes seconds, and a runtime that
// sees a failure stops starting containers and may evict them.
func status(a *skel.CmdArgs) error {
	s, err := open(a)
	if err != nil {
		return err
	}
	defer s.client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), addTime)
	defer cancel()
	_, err = s.client.GetNetwork(ctx, &overlaydv1.GetNetworkRequest{Network: s.Network})
	if kind, _ := api.Info(err); err == nil || kind == overlaydv1.ErrorInfo_KIND_UNAVAILABLE {
		return nil
	}
	return types.NewError(errNotAvailable, "containers cannot be connected to network "+s.Network+" of overlayd", details(err))
}

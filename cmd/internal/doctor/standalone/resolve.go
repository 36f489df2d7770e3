package standalone

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/nsfile"
	"github.com/overlayd/overlayd/vtep/link"
)

// These limit a lookup.
const (
	maxFileSize = 1 << 20
	maxServers  = 3 // as in the C library
	maxNames    = 8
	queryTime   = 2 * time.Second
)

// config returns the text of a file in /etc as the programs in the namespace see it.
func (e *end) config(name string) string {
	var roots []string
	if e.Path != "" {
		own, mounts := nsfile.Inode(e.Path), nsfile.Inode("/proc/self/ns/mnt")
		for f := range nsfile.OfProcesses() {
			if dir := fmt.Sprint("/proc/", f.PID); f.Inode == own && nsfile.Inode(dir+"/ns/mnt") != mounts {
				roots = append(roots, dir+"/root")
			}
		}
	}
	read := func(f *os.File, err error) (string, bool) {
		if err != nil {
			return "", false
		}
		defer f.Close()
		if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
			return "", false
		}
		b, err := io.ReadAll(io.LimitReader(f, maxFileSize))
		return string(b), err == nil
	}
	const flags = os.O_RDONLY | unix.O_NONBLOCK
	for _, path := range roots {
		if root, err := os.OpenRoot(path); err == nil { // a container's links must not lead to the host's files
			text, ok := read(root.OpenFile("etc/"+name, flags, 0))
			root.Close()
			if ok {
				return text
			}
		}
	}
	paths := []string{filepath.Join("/etc/netns", filepath.Base(e.Path), name), filepath.Join("/etc", name)}
	if e.resolvConf != "" {
		paths = []string{filepath.Join(filepath.Dir(e.resolvConf), name)}
	}
	for _, path := range paths {
		if text, ok := read(os.OpenFile(path, flags, 0)); ok {
			return text
		}
	}
	return ""
}

func (e *end) resolver() *dns.ClientConfig {
	c, err := dns.ClientConfigFromReader(strings.NewReader(e.config("resolv.conf")))
	if err != nil {
		return new(dns.ClientConfig)
	}
	return c
}

// mayBeIn reports whether a pod may belong to a namespace of Kubernetes. The kubelet makes that its first search domain.
func (e *end) mayBeIn(namespace string) bool {
	own, _, known := strings.Cut(cmp.Or(e.resolver().Search...), ".svc.")
	return !known || own == namespace
}

// lookup is the result of resolving a name.
type lookup struct {
	address netip.Addr // invalid if that failed
	server  netip.Addr // that answered, or else the first one; invalid for /etc/hosts and if there is none
	code    string     // of its last answer; "" = no server answered
}

// resolve looks a name up as a program in the namespace would.
func (e *end) resolve(ctx context.Context, name string) (l lookup, err error) {
	for line := range strings.Lines(e.config("hosts")) {
		line, _, _ = strings.Cut(line, "#")
		if f := strings.Fields(line); len(f) > 1 && slices.Contains(f[1:], name) {
			if a, err := netip.ParseAddr(f[0]); err == nil && (!e.source.IsValid() || a.Is4() == e.source.Is4()) {
				return lookup{address: a.WithZone("")}, nil
			}
		}
	}
	ns, err := link.OpenNamespace(cmp.Or(e.Path, "/proc/self/ns/net"))
	if err != nil {
		return l, err
	}
	defer ns.Close()
	c := e.resolver()
	err = ns.Do(func() error {
		for _, text := range c.Servers[:min(len(c.Servers), maxServers)] {
			server, err := netip.ParseAddr(text)
			if err != nil {
				continue
			}
			names := c.NameList(name)
			got := e.ask(ctx, server.WithZone(""), names[max(0, len(names)-maxNames):])
			if !l.server.IsValid() || got.code != "" {
				l = got
			}
			if got.address.IsValid() || got.code == dns.RcodeToString[dns.RcodeNameError] {
				break
			}
		}
		return nil
	})
	return l, err
}

func (e *end) ask(ctx context.Context, server netip.Addr, names []string) lookup {
	l, client := lookup{server: server}, dns.Client{Timeout: queryTime}
	kinds := map[int][]uint16{0: {dns.TypeA, dns.TypeAAAA}, 32: {dns.TypeA}, 128: {dns.TypeAAAA}}[e.source.BitLen()]
	for _, name := range names {
		for _, kind := range kinds {
			res, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, kind), netip.AddrPortFrom(server, 53).String())
			if err != nil {
				return lookup{server: server}
			}
			l.code = cmp.Or(dns.RcodeToString[res.Rcode], "an error")
			for _, record := range res.Answer {
				if t := record.Header().Rrtype; t == dns.TypeA || t == dns.TypeAAAA {
					l.address, err = netip.ParseAddr(dns.Field(record, 1))
					if err == nil {
						return l
					}
				}
			}
		}
	}
	return l
}

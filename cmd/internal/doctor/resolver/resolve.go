package resolver

import (
	"cmp"
	"context"
	"errors"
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

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/netname"
)

// These limit a lookup.
const (
	maxFileSize = 1 << 20
	maxServers  = 3 // as in the C library
	maxNames    = 8
	queryTime   = 1250 * time.Millisecond // for each of two tries
)

// Client is a network namespace whose programs look up names.
type Client struct {
	Path       string     // the namespace's file, or its name in `ip netns`; "" = the host's own
	ResolvConf string     // the path of its resolv.conf, if Docker knows it
	Source     netip.Addr // restricts a lookup to this address's family; may be invalid
	Processes  Processes  // saves a search of /proc for each of many clients; may be nil
}

// Processes has the process IDs in each network namespace, by its inode.
type Processes map[uint64][]int

// ListProcesses searches /proc.
func ListProcesses() Processes {
	all := Processes{}
	for f := range nsfile.OfProcesses() {
		all[f.Inode] = append(all[f.Inode], f.PID)
	}
	return all
}

// Upstreams returns the servers to which Docker's name server forwards. Docker 26 and later list them in a comment of resolv.conf.
func (c Client) Upstreams() []netip.Addr { return parseUpstreams(c.file("resolv.conf")) }

// parseUpstreams reads a line such as "# ExtServers: [host(192.0.2.53) 192.0.2.54]".
func parseUpstreams(text string) (all []netip.Addr) {
	_, rest, _ := strings.Cut(text, "# ExtServers:")
	line, _, _ := strings.Cut(rest, "\n")
	for word := range strings.FieldsFuncSeq(line, func(r rune) bool { return strings.ContainsRune("[]() ", r) }) {
		a, err := netip.ParseAddr(word)
		if err == nil && len(all) < maxServers {
			all = append(all, a.WithZone(""))
		}
	}
	return all
}

// file returns the text of a file in /etc as the programs in the namespace see it.
func (c Client) file(name string) string {
	for _, path := range c.rootDirs() {
		root, err := os.OpenRoot(path) // a container's links must not lead to the host's files
		if err != nil {
			continue
		}
		text, ok := readRegular(root.OpenFile, "etc/"+name)
		root.Close()
		if ok {
			return text
		}
	}
	paths := []string{filepath.Join("/etc/netns", filepath.Base(c.Path), name), filepath.Join("/etc", name)}
	if c.ResolvConf != "" {
		paths = []string{filepath.Join(filepath.Dir(c.ResolvConf), name)}
	}
	for _, path := range paths {
		if text, ok := readRegular(os.OpenFile, path); ok {
			return text
		}
	}
	return ""
}

// rootDirs returns the root directories of the processes in the namespace that have other mounts than this process.
func (c Client) rootDirs() (roots []string) {
	if c.Path == "" {
		return nil
	}
	path := c.Path
	if !strings.Contains(path, "/") {
		path = filepath.Join(netname.Dir, path)
	}
	processes, ownMounts := c.Processes, nsfile.Inode("/proc/self/ns/mnt")
	if processes == nil {
		processes = ListProcesses()
	}
	for _, pid := range processes[nsfile.Inode(path)] {
		dir := fmt.Sprint("/proc/", pid)
		if nsfile.Inode(dir+"/ns/mnt") != ownMounts {
			roots = append(roots, dir+"/root")
		}
	}
	return roots
}

// readRegular reads up to maxFileSize bytes of a regular file. A container may have put a FIFO in its place, so opening must not block.
func readRegular(open func(string, int, os.FileMode) (*os.File, error), path string) (text string, ok bool) {
	f, err := open(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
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

// Config returns the client's resolv.conf. It is empty if the client has none.
func (c Client) Config() *dns.ClientConfig {
	config, err := dns.ClientConfigFromReader(strings.NewReader(c.file("resolv.conf")))
	if err != nil {
		return new(dns.ClientConfig)
	}
	config.Servers = config.Servers[:min(len(config.Servers), maxServers)]
	return config
}

// Lookup is the result of resolving a name.
type Lookup struct {
	Address netip.Addr // invalid if the name did not resolve
	Server  netip.Addr // the name server that answered, or else the first one; invalid for /etc/hosts and if there is none
	Code    string     // the response code of its last answer; "" = no server answered

	Others    []netip.Addr // the further addresses in the answer
	Inherited bool         // the client has the name servers of the host
}

// Resolve looks a name up as a program in the namespace would.
func (c Client) Resolve(ctx context.Context, name string) (l Lookup, err error) {
	if a := c.fromHostsFile(name); a.IsValid() {
		return Lookup{Address: a}, nil
	}
	ns, err := link.OpenNamespace(cmp.Or(c.Path, "/proc/self/ns/net"))
	if err != nil {
		return l, err
	}
	defer ns.Close()
	config := c.Config()
	err = ns.Do(func() error {
		l = c.askServers(ctx, config, name)
		return nil
	})
	l.Inherited = slices.Equal(config.Servers, Client{}.Config().Servers)
	return l, err
}

// fromHostsFile returns the first address of a name in /etc/hosts that fits the client's source address. The result may be invalid.
func (c Client) fromHostsFile(name string) netip.Addr {
	for line := range strings.Lines(c.file("hosts")) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 || !slices.ContainsFunc(fields[1:], func(s string) bool { return strings.EqualFold(s, name) }) {
			continue
		}
		a, err := netip.ParseAddr(fields[0])
		if err == nil && (!c.Source.IsValid() || a.Is4() == c.Source.Is4()) {
			return a.WithZone("")
		}
	}
	return netip.Addr{}
}

// askServers asks the name servers in turn, until one has an address or says that the name does not exist. It returns the last
// answer, or the first server if all are silent. It acts in the namespace of the calling thread.
func (c Client) askServers(ctx context.Context, config *dns.ClientConfig, name string) (l Lookup) {
	for _, text := range config.Servers {
		server, err := netip.ParseAddr(text)
		if err != nil {
			continue
		}
		names := config.NameList(name)
		got := c.ask(ctx, server.WithZone(""), names[max(0, len(names)-maxNames):])
		if !l.Server.IsValid() || got.Code != "" {
			l = got
		}
		if got.Address.IsValid() || got.Code == dns.RcodeToString[dns.RcodeNameError] {
			break
		}
	}
	return l
}

// ask tries the names at one server until it gets an address. It asks only for the family of the client's source address, if any.
func (c Client) ask(ctx context.Context, server netip.Addr, names []string) Lookup {
	l := Lookup{Server: server}
	kinds := map[int][]uint16{0: {dns.TypeA, dns.TypeAAAA}, 32: {dns.TypeA}, 128: {dns.TypeAAAA}}[c.Source.BitLen()]
	for _, name := range names {
		for _, kind := range kinds {
			res, err := exchange(ctx, new(dns.Msg).SetQuestion(name, kind), netip.AddrPortFrom(server, 53).String())
			if err != nil {
				return Lookup{Server: server}
			}
			l.Code = cmp.Or(dns.RcodeToString[res.Rcode], "an error")
			if all := addresses(res.Answer); len(all) > 0 {
				l.Address, l.Others = all[0], all[1:]
				return l
			}
		}
	}
	return l
}

// exchange sends a query twice if necessary, and asks again by TCP if the response is truncated.
func exchange(ctx context.Context, query *dns.Msg, server string) (*dns.Msg, error) {
	client := dns.Client{Timeout: queryTime}
	conn, err := client.DialContext(ctx, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	res, _, err := client.ExchangeWithConnContext(ctx, query, conn)
	if errors.Is(err, os.ErrDeadlineExceeded) { // the same socket still takes a late answer to the first try
		res, _, err = client.ExchangeWithConnContext(ctx, query, conn)
	}
	if err == nil && res.Truncated && len(res.Answer) == 0 {
		client.Net = "tcp"
		res, _, err = client.ExchangeContext(ctx, query, server)
	}
	return res, err
}

// addresses returns those of the A and AAAA records.
func addresses(records []dns.RR) (all []netip.Addr) {
	for _, record := range records {
		if t := record.Header().Rrtype; t != dns.TypeA && t != dns.TypeAAAA {
			continue
		}
		if a, err := netip.ParseAddr(dns.Field(record, 1)); err == nil {
			all = append(all, a)
		}
	}
	return all
}

package names

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/overlayd/overlayd/vtep/link/netname"
)

// NetNSDir is where `ip netns exec NAME` looks for the files that a namespace has in place of those in /etc (ip-netns(8)).
const NetNSDir = "/etc/netns"

// mark is the first line of the files that are ours.
const mark = "# overlayd maintains this file. Remove this line to edit it yourself.\n"

// Files keeps a resolv.conf for network namespaces that have none of their own. Make one with NewFiles.
type Files struct {
	dir string
	log *slog.Logger

	mu   sync.Mutex
	have map[string]string // what was written last, by name; "" = unknown
	told string
}

// NewFiles returns one that writes below dir. There may be files of an earlier process for the namespaces named.
func NewFiles(dir string, log *slog.Logger, earlier ...string) *Files {
	f := &Files{dir: dir, log: log, have: map[string]string{}}
	for _, ns := range earlier {
		if name, ok := netnsName(ns); ok {
			f.have[name] = ""
		}
	}
	return f
}

// NetNS returns the name that `ip netns` has for a network namespace which is stated by that name or by a path, or else the path.
func NetNS(nameOrPath string) string {
	for _, dir := range []string{netname.Dir, "/var" + netname.Dir} {
		if name, ok := strings.CutPrefix(nameOrPath, dir+"/"); ok {
			return name
		}
	}
	return nameOrPath
}

// netnsName returns the name that `ip netns` has for a namespace, if it has one.
func netnsName(ns string) (string, bool) {
	ns = NetNS(ns)
	return ns, ns != "" && ns != "." && ns != ".." && !strings.Contains(ns, "/")
}

// Set states for which namespaces there is to be a file, with which resolvers, and the domains to search. Others lose theirs. What
// fails is logged once: a container without the file works, but for names.
func (f *Files) Set(resolvers map[string][]netip.Addr, search []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var errs []error
	want := make(map[string]string, len(resolvers))
	var last []netip.Addr // nearly all namespaces have the same resolvers
	text := content(last, search)
	for ns, servers := range resolvers {
		if !slices.Equal(servers, last) {
			last, text = servers, content(servers, search)
		}
		if name, ok := netnsName(ns); ok {
			want[name] = text
		}
	}
	for name, text := range want {
		if have, ok := f.have[name]; !ok || have != text {
			err := f.write(name, text)
			if err == nil {
				f.have[name] = text
			}
			errs = append(errs, err)
		}
	}
	for name := range f.have {
		if _, ok := want[name]; !ok {
			err := f.remove(name)
			if err == nil {
				delete(f.have, name)
			}
			errs = append(errs, err)
		}
	}
	told := ""
	if err := errors.Join(errs...); err != nil {
		told = err.Error()
	}
	if told != "" && told != f.told {
		f.log.Warn("cannot maintain the resolv.conf of a network namespace", "error", strings.ReplaceAll(told, "\n", "; "))
	}
	f.told = told
}

func content(servers []netip.Addr, search []string) string {
	var b strings.Builder
	b.WriteString(mark)
	for _, a := range servers {
		fmt.Fprintf(&b, "nameserver %v\n", a)
	}
	if len(search) > 0 {
		fmt.Fprintf(&b, "search %s\n", strings.Join(search, " "))
	}
	b.WriteString("options ndots:0\n") // the name of an endpoint is asked for before any domain is put behind it
	return b.String()
}

func (f *Files) path(name string) string {
	return filepath.Join(f.dir, name, filepath.Base(ResolvConf))
}

// ours reports whether the file of a namespace is one of ours. It is false, too, if there is none.
func (f *Files) ours(name string) (ours, there bool, err error) {
	b, err := os.ReadFile(f.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, false, nil
	}
	return bytes.HasPrefix(b, []byte(mark)), true, err
}

// write leaves the file of somebody else alone.
func (f *Files) write(name, text string) error {
	ours, there, err := f.ours(name)
	if err != nil || there && !ours {
		return err
	}
	const folder, file = 0o755, 0o644
	if err := os.MkdirAll(filepath.Dir(f.path(name)), folder); err != nil {
		return err
	}
	// Not beside it: `ip netns exec` takes every file that it finds there.
	t, err := os.CreateTemp(f.dir, ".overlayd-*")
	if err != nil {
		return err
	}
	_, err = t.WriteString(text)
	if err = errors.Join(err, t.Chmod(file), t.Close()); err == nil {
		err = os.Rename(t.Name(), f.path(name))
	}
	if err != nil {
		return errors.Join(err, os.Remove(t.Name()))
	}
	return nil
}

// remove takes the file away if it is ours, and the folder with it if nothing else is in there.
func (f *Files) remove(name string) error {
	ours, _, err := f.ours(name)
	if err != nil || !ours {
		return err
	}
	if err := os.Remove(f.path(name)); err != nil {
		return err
	}
	_ = os.Remove(filepath.Dir(f.path(name))) // which fails if it is not empty
	return nil
}

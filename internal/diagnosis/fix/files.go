package fix

import (
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Files is a copy of the lines of a host's configuration that the fixes read, by path without the leading slash. It stands in for
// the host's root directory.
type Files map[string]string

// The lines that a copy keeps. The others may hold secrets.
var (
	sysctlLine   = lazyregexp.MustCompile(`^\s*-?net[./]`)
	iptablesLine = lazyregexp.MustCompile(`^(?:(\*\w+|:\S+ \S+|COMMIT|-A \S+ -j \S+)|(-A \S+) .*( -j \S+))`)
	nftLine      = lazyregexp.MustCompile(`^(\s*(table|chain)\s[^{#]*\{(\s*chain\s[^{#]*\{)?|\s*include\s+"[^"]*"|\})`)
	managerLine  = lazyregexp.MustCompile(`^(NETWORK_FILE|connection-uuid)=.*`)
)

// Copy reads the configuration of a host.
func Copy(root fs.FS) Files {
	out := Files{}
	keep := func(paths []string, part func(line string) string) {
		for _, p := range paths {
			text := read(root, p)
			if text == "" {
				continue
			}
			var kept strings.Builder
			for line := range strings.SplitSeq(text, "\n") {
				if s := part(line); s != "" {
					kept.WriteString(s + "\n")
				}
			}
			out[strings.TrimPrefix(p, "/")] = kept.String()
		}
	}
	keep(sysctlFiles(root), func(line string) string {
		if !sysctlLine.MatchString(line) || strings.Contains(line, "secret") || strings.Contains(line, "_key") {
			return ""
		}
		return line
	})
	keep(slices.Concat(savedFiles4, savedFiles6), func(line string) string {
		m := iptablesLine.FindStringSubmatch(line)
		switch {
		case m == nil:
			return ""
		case m[1] != "":
			return m[1]
		}
		return m[2] + " MATCHES" + m[3]
	})
	for _, p := range nftFiles {
		keep(withIncludes(root, p), nftLine.FindString)
	}
	keep(slices.Concat(glob(root, "/run/systemd/netif/links/*"), glob(root, "/run/NetworkManager/devices/*")), managerLine.FindString)
	return out
}

// Open implements fs.FS, and always fails. Use fs.ReadFile and fs.Glob.
func (Files) Open(name string) (fs.File, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrInvalid}
}

// ReadFile implements fs.ReadFileFS.
func (f Files) ReadFile(name string) ([]byte, error) {
	if text, ok := f[name]; ok {
		return []byte(text), nil
	}
	return nil, &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
}

// Glob implements fs.GlobFS.
func (f Files) Glob(pattern string) ([]string, error) {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f)), func(name string) bool {
		is, _ := path.Match(pattern, name)
		return !is
	}), nil
}

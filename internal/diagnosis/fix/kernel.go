package fix

import (
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
)

// Sysctl returns the fix that sets a sysctl now and at boot. Each key has its own file, so a later fix replaces an earlier one.
func Sysctl(root fs.FS, key string, value any) Fix {
	setting := fmt.Sprint(key, "=", value)
	// Files apply in the order of their names, and Debian links /etc/sysctl.conf as 99-sysctl.conf.
	file := "/etc/sysctl.d/99-zz-overlayd-" + strings.ReplaceAll(key, "/", ".") + ".conf"
	f := Fix{Commands: []string{command("sysctl", "-w", setting), write(file, setting)}}
	if strings.HasPrefix(key, "net.netfilter.nf_conntrack") { // the key exists only once the module is loaded
		f.Commands = append(f.Commands, write("/etc/modules-load.d/overlayd-conntrack.conf", "nf_conntrack"))
	}
	other, _ := ConfiguredSysctl(root, key)
	if other != "" && other != file && (other == sysctlConf || path.Base(other) > path.Base(file)) {
		f.Notes = []string{"remove " + key + " from " + other + ", which overrides that"}
	}
	return f
}

const sysctlConf = "/etc/sysctl.conf"

// sysctlFiles returns the files in the order in which they apply.
func sysctlFiles(root fs.FS) []string {
	byName := map[string]string{}
	for _, dir := range []string{"/usr/lib", "/usr/local/lib", "/run", "/etc"} { // a file hides those of its name before it
		for _, p := range glob(root, dir+"/sysctl.d/*.conf") {
			byName[path.Base(p)] = p
		}
	}
	var files []string
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		files = append(files, byName[name])
	}
	return append(files, sysctlConf)
}

// ConfiguredSysctl returns the file that sets a sysctl last at boot, and its value. Both are empty if none does.
func ConfiguredSysctl(root fs.FS, key string) (file, value string) {
	dotted := strings.NewReplacer("/", ".")
	for _, p := range sysctlFiles(root) {
		for line := range strings.Lines(read(root, p)) {
			k, v, ok := strings.Cut(line, "=")
			if ok && dotted.Replace(strings.TrimPrefix(strings.TrimSpace(k), "-")) == dotted.Replace(key) {
				file, value = p, strings.TrimSpace(v)
			}
		}
	}
	return file, value
}

// write returns the command that replaces a file by some lines. Unlike a redirection, tee also works behind sudo.
func write(file string, lines ...string) string {
	if len(lines) == 1 {
		return command("echo", lines[0]) + " | " + command("tee", file)
	}
	return command(append([]string{"printf", `%s\n`}, lines...)...) + " | " + command("tee", file)
}

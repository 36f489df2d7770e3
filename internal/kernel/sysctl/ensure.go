package sysctl

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// Setting is a sysctl below net, with its desired value. %s in the name stands for a device.
type Setting struct{ Name, Value string }

// Ensure sets a sysctl below net, unless it has that value already or does not exist.
func Ensure(name, value string) error { return EnsureAll("", Setting{name, value}) }

// EnsureAll is Ensure for several sysctls. Consecutive ones share an open directory such as net/ipv6, because the kernel resolves
// that name against the entries of all network namespaces.
func EnsureAll(device string, all ...Setting) error {
	var root *os.Root
	for _, v := range all {
		name := strings.Replace(v.Name, "%s", device, 1)
		protocol, rest, _ := strings.Cut(strings.TrimPrefix(name, "net/"), "/")
		var err error
		if dir := mountPoint + "net/" + protocol; root == nil || root.Name() != dir {
			root, err = os.OpenRoot(dir)
			if err == nil {
				defer root.Close()
			}
		}
		if err == nil {
			if have, failed := root.ReadFile(rest); errors.Is(failed, os.ErrNotExist) || strings.TrimSpace(string(have)) == v.Value {
				continue
			}
			err = root.WriteFile(rest, []byte(v.Value), 0)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("set the sysctl %s to %s: %w: let this process write to /proc/sys",
				strings.ReplaceAll(name, "/", "."), v.Value, err)
		}
	}
	return nil
}

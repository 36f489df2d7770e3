package sysctl

import (
	"os"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/kernel/procfile"
)

const mountPoint = "/proc/sys/"

// Get returns a value without the surrounding white space, or "" if it cannot be read.
func Get(name string) string { return strings.TrimSpace(procfile.Read(mountPoint + name)) }

// Int returns a value that is one number, or 0 if it cannot be read.
func Int(name string) int {
	n, _ := strconv.Atoi(Get(name))
	return n
}

// Read is Get for a caller that needs the error. It costs more system calls.
func Read(name string) (string, error) {
	text, err := os.ReadFile(mountPoint + name)
	return strings.TrimSpace(string(text)), err
}

// File returns the file of a sysctl, for a caller that polls it. Its first Read opens it.
func File(name string) procfile.File { return procfile.File{Path: mountPoint + name} }

// Exists reports whether the kernel has a sysctl, or a directory of them.
func Exists(name string) bool {
	_, err := os.Stat(mountPoint + name)
	return err == nil
}

// List returns the sorted names in a directory, such as the devices in net/ipv4/conf.
func List(dir string) (names []string, err error) {
	entries, err := os.ReadDir(mountPoint + dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// Write sets a value. The error wraps os.ErrNotExist if the kernel lacks the sysctl.
func Write(name, value string) error { return os.WriteFile(mountPoint+name, []byte(value), 0) }

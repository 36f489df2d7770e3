package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// anyProcess reports whether the predicate is true for the /proc directory of any process.
func anyProcess(is func(dir string) bool) bool {
	all, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	return slices.ContainsFunc(all, is)
}

// hasProcess reports whether a process runs in a network namespace. It returns true if it cannot tell.
func hasProcess(netns string) bool {
	want, err := os.Stat(netns)
	return err != nil || anyProcess(func(dir string) bool {
		got, err := os.Stat(dir + "/ns/net")
		return err == nil && os.SameFile(got, want)
	})
}

// hasConmon reports whether Podman's monitor of a container runs. It holds the container's host ports open.
func hasConmon(container string) bool {
	return anyProcess(func(dir string) bool {
		b, _ := os.ReadFile(dir + "/cmdline") // the process may have ended
		args := strings.Split(string(b), "\x00")
		return filepath.Base(args[0]) == "conmon" && slices.Contains(args[1:], container)
	})
}

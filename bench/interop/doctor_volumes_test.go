//go:build e2e

package interop

import (
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/engine"
)

// TestDoctorSplitData starts the same databases on two hosts, and follows doctor's fix.
//
//test:docker
func TestDoctorSplitData(t *testing.T) {
	hosts := dockers(t, 2, nil)
	a, b := hosts[0], hosts[1]
	join(t, []*member{a.member, b.member}, 1)
	a.ctl("network", "create", "plain", "--subnet", "10.42.0.0/24")
	a.ctl("network", "create", "balanced", "--subnet", "10.43.0.0/24", "--service-addresses")
	store := func(h *dockerHost, name string, options ...string) {
		h.docker(append(append([]string{"run", "--detach", "--name", name}, options...), "store", "busybox", "sh", "-c", idle)...)
	}
	for _, h := range hosts {
		h.has("plain")
		h.has("balanced")
		h.docker("create", "--name", "base", engine.Image, "busybox", "true")
		h.docker("commit", "--change", "VOLUME /data", "base", "store")
		store(h, "shop-db-1", "--network", "balanced", "--network-alias", "db", "--volume", "shop_data:/data", "--restart", "always")
		store(h, "web", "--network", "plain", "--tmpfs", "/data", "--volume", "/node_modules", "--volume", "shop_data:/static:ro",
			"--volume", t.TempDir()+":/src")
	}
	store(a, "cache", "--network", "plain", "--volume", t.TempDir()+":/data")
	store(b, "cache", "--network", "plain", "--rm")
	for _, h := range hosts {
		h.prints(`(?s)("container": *"(shop-db-1|web|cache)".*){6}`, "endpoint", "ls", "-o", "json")
	}

	// ctl also requires the exit code 0.
	doctor := func(h *dockerHost, findings int, args ...string) string {
		t.Helper()
		out := h.ctl(append([]string{"doctor", "--watch", "1s"}, args...)...)
		text := strings.Join(strings.Fields(out), " ")
		if strings.Count(text, "separate data") != findings || strings.Contains(text, "unknown") {
			t.Fatalf("doctor %v on %s should report %d names:\n%s", args, h.host.Name(), findings, out)
		}
		return text
	}
	doctor(a, 2)
	doctor(b, 2)
	report := doctor(b, 2, "--cluster")
	for _, want := range []string{
		"name db (also shop-db-1) on network balanced", "name cache on network plain",
		"(volume shop_data at /data)", "(folder /", "(anonymous volume ",
	} {
		if !strings.Contains(report, want) {
			t.Errorf("the report lacks %q: %s", want, report)
		}
	}

	volumes := b.docker("volume", "ls", "--quiet")
	for _, fix := range regexp.MustCompile("on n2 run (.*?) That deletes").FindAllStringSubmatch(report, -1) {
		for _, command := range strings.Split(fix[1], "docker ")[1:] {
			b.docker(strings.Fields(strings.Trim(command, "`.; "))...)
		}
	}
	doctor(a, 0, "--cluster")
	if now := b.docker("volume", "ls", "--quiet"); now != volumes {
		t.Errorf("the fix has left these volumes:\n%s\nof\n%s", now, volumes)
	}
	for _, h := range hosts {
		h.docker("rm", "--force", "shop-db-1", "web", "cache") // while overlayd runs: the engine would wait for it
	}
}

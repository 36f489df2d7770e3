package main

import (
	"slices"
	"strings"
	"testing"
)

func TestKernelRule(t *testing.T) {
	const imports = `import ("x/netlink"; "x/nl"; ns "x/netns"; "x/unix"; "x/nldump")`
	for code, owner := range map[string]string{
		`h.RouteGet(a)`:                              "route",
		`_ = unix.RTM_GETROUTE`:                      "route",
		`nl.Subscribe(0, 1)`:                         "rtnl",
		`netlink.LinkSubscribe(a, b)`:                "rtnl",
		`_ = unix.SockaddrNetlink{Groups: 1}`:        "rtnl",
		`_ = unix.NETLINK_ADD_MEMBERSHIP`:            "rtnl",
		`read("/proc/sys/net/" + a)`:                 "sysctl",
		`ns.Set(a)`:                                  "osthread",
		`ns.New()`:                                   "osthread",
		`unix.Setns(a, 0)`:                           "osthread",
		`unix.Unshare(unix.CLONE_NEWNET)`:            "osthread",
		`netlink.LinkList()`:                         "nldump",
		`_ = unix.NLM_F_DUMP`:                        "nldump",
		`nldump.Retry(a); h.AddrList()`:              "nldump",
		`nl.Subscribe(0)`:                            "",
		`print("mount /proc/sys")`:                   "",
		`unix.Setns(a, unix.CLONE_NEWUTS)`:           "",
		`unix.Unshare(unix.CLONE_FS)`:                "",
		`nldump.Retry(h.LinkList)`:                   "",
		`h.AddrList() }; func k() { nldump.Retry(g)`: "",
	} {
		files := map[string]string{"go.mod": sound["go.mod"]}
		for _, file := range []string{"vtep/x.go", "vtep/x_test.go", "vtep/deprecated.go", "vtep/pairs/x.go", "vtep/xtest/x.go", "internal/kernel/x.go"} {
			files[file] = "package x\n" + imports + "\nfunc g() { " + code + " }\n"
		}
		findings, err := Check(moduleOf(files))
		if err != nil {
			t.Fatal(err)
		}
		var got, want []string
		for _, f := range findings {
			if !strings.Contains(f.Text, "no doc.go") {
				_, advice, _ := strings.Cut(f.Text, "; ")
				got = append(got, f.Path+": "+advice)
			}
		}
		if owner != "" {
			want = []string{"vtep/x.go: use internal/kernel/" + owner}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", code, got, want)
		}
	}
}

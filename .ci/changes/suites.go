package main

import (
	"slices"
	"strings"
)

// suite is a run of tests that `make check` leaves out.
type suite struct {
	target   string   // of make
	packages string   // its PKG; "" for all
	run      string   // its RUN; "" for all
	folders  []string // a change in one of these folders or files needs the suite, as does one in its packages if run is ""
}

// suites is in the order in which they are printed.
var suites = []suite{
	{target: "lint", folders: []string{
		".ci", ".github", "bench/testbed", "cmd/internal/learn", "cmd/overlayctl/ui", "controlplane", "dataplane", "vtep",
	}},
	{target: "e2e", folders: []string{"go.mod", "go.sum", ".ci/deps", "bench/internal/rig", "bench/testbed"}},
	{target: "e2e", packages: "./vtep/... ./dataplane/..."},
	{target: "e2e", packages: "./internal/..."},
	{target: "e2e", packages: "./cmd/..."},
	{target: "e2e", packages: "./bench/interop", folders: []string{
		"cmd/internal/agent", "cmd/internal/apiserver", "cmd/overlayctl", "cmd/overlayd", "controlplane", "dataplane",
		"internal/kernel", "internal/netfilter", "internal/supervise", "internal/version", "vtep",
	}},
	{target: "e2e", packages: "./bench/interop", run: "Docker|Swarm|Compose|Stack|Service|Mesh|Tasks", folders: []string{
		"cmd/internal/discovery", "cmd/internal/docker", "cmd/overlayd-swarm",
	}},
	{target: "e2e", packages: "./bench/interop", run: "CNI|Routed|Podman|Nomad|ContainerTools", folders: []string{
		"cmd/internal/cni", "cmd/overlayd-cni",
	}},
	{target: "e2e", packages: "./bench/interop", run: "Doctor|Explain|Evidence|History|Events", folders: []string{
		"cmd/internal/diagnosis", "cmd/internal/doctor", "internal/diagnosis",
	}},
	{target: "e2e", packages: "./bench/interop", run: "Policy", folders: []string{"cmd/internal/netpolicy", "internal/policy"}},
	{target: "e2e", packages: "./bench/interop", run: "Package|Systemd", folders: []string{"docs/deploy"}},
	{target: "e2e", packages: "./bench/compare ./bench/report ./bench/internal/nodebench", folders: []string{
		"bench/engine", "bench/load", "bench/internal/ratesearch", "bench/internal/stats", "cmd/internal/hostbench",
	}},
	{target: "e2e", packages: "./bench/internal/combination", folders: []string{
		"cmd/internal/agent", "cmd/internal/cni", "cmd/internal/discovery", "cmd/internal/docker", "internal/netfilter",
	}},
	{target: "e2e", packages: "./bench/internal/compose", folders: []string{
		"cmd/internal/agent", "cmd/internal/discovery", "cmd/internal/docker", "docs/reference/compose.md", "internal/netfilter",
		"vtep/hostnet", "vtep/internal/egress",
	}},
	{target: "e2e", packages: "./bench/internal/course", folders: []string{"cmd/internal/learn", "internal/lab"}},
	{target: "e2e", packages: "./bench/internal/diagnosis", folders: []string{
		"cmd/internal/diagnosis", "cmd/internal/doctor", "internal/diagnosis", "internal/netfilter/firewall",
	}},
	{target: "e2e", packages: "./bench/internal/edge", folders: []string{
		"cmd/internal/agent", "controlplane", "vtep/internal/peers", "vtep/internal/symmetric", "vtep/pathmtu",
	}},
	{target: "e2e", packages: "./bench/internal/kubernetes", folders: []string{
		".ci/image", "cmd/internal/cni", "cmd/internal/kube", "cmd/internal/membership", "cmd/overlayd-kube", "cmd/overlayd-policy",
		"docs/deploy", "internal/netfilter/enforce", "internal/policy", "vtep/internal/routed",
	}},
	{target: "e2e", packages: "./bench/internal/library", folders: []string{"controlplane/api", "dataplane", "vtep"}},
	{target: "e2e", packages: "./bench/internal/manual", folders: []string{
		"README.md", "cmd/internal/docker", "cmd/overlayctl", "docs/docker.md", "docs/nat.md", "docs/swarm.md", "docs/tutorial.md",
		"internal/netfilter", "vtep/hostnet",
	}},
	{target: "e2e", packages: "./bench/internal/nat", folders: []string{
		"controlplane/internal/tunnel", "vtep/internal/peers", "vtep/internal/symmetric", "vtep/pathmtu", "vtep/underlay",
	}},
	{target: "e2e", packages: "./bench/internal/protections", folders: []string{
		"cmd/internal/agent", "cmd/internal/netpolicy", "controlplane/state", "internal/netfilter", "internal/policy",
	}},
	{target: "e2e", packages: "./bench/internal/scale", folders: []string{"controlplane", "vtep/internal/peers", "vtep/pathmtu"}},
	{target: "e2e", packages: "./bench/internal/swarm", folders: []string{
		"cmd/internal/docker", "cmd/internal/membership", "cmd/overlayd-swarm",
	}},
	{target: "stock", folders: []string{
		"cmd/internal/diagnosis/kerneldrops", "internal/netfilter", "vtep/internal/datapath", "vtep/internal/sandbox",
	}},
}

func (s suite) command() string {
	words := []string{"sudo", "make", s.target}
	if s.packages != "" {
		words = append(words, "PKG="+quote(s.packages))
	}
	if s.run != "" {
		words = append(words, "RUN="+quote(s.run))
	}
	return strings.Join(words, " ")
}

func quote(value string) string {
	if strings.ContainsAny(value, " |") {
		return "'" + value + "'"
	}
	return value
}

// triggers returns the folders and files whose change needs the suite.
func (s suite) triggers() []string {
	all := slices.Clone(s.folders)
	if s.run != "" {
		return all
	}
	for p := range strings.FieldsSeq(s.packages) {
		all = append(all, strings.TrimSuffix(strings.TrimPrefix(p, "./"), "/..."))
	}
	return all
}

// includes reports whether a suite runs all tests of another, smaller one.
func (s suite) includes(o suite) bool {
	if s.target != o.target || s.run != "" || s.command() == o.command() {
		return false
	}
	return s.packages == "" || s.packages == o.packages
}

// neededBy returns the suites that the files need, each with only the folders that have changed. It leaves out those that another includes.
func neededBy(table []suite, files []string) (needs []suite) {
	var all []suite
	for _, s := range table {
		s.folders = slices.DeleteFunc(s.triggers(), func(folder string) bool { return !touches(files, folder) })
		if len(s.folders) > 0 {
			all = append(all, s)
		}
	}
	for _, s := range all {
		if !slices.ContainsFunc(all, func(o suite) bool { return o.includes(s) }) {
			needs = append(needs, s)
		}
	}
	return needs
}

func touches(files []string, folder string) bool {
	return slices.ContainsFunc(files, func(file string) bool { return file == folder || strings.HasPrefix(file, folder+"/") })
}

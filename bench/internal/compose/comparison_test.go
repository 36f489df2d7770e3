//go:build e2e

package compose

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestComparison runs one project on Docker's bridge and over two hosts, and compares what its containers see.
func TestComparison(t *testing.T) { compare(t) }

// TestComparisonOnNewestDocker exists because `make e2e` gives each test one engine, and the engines have different differences.
//
//test:docker
func TestComparisonOnNewestDocker(t *testing.T) { compare(t) }

func compare(t *testing.T) {
	linktest.Need(t, "getent", "hostname")
	b := newBed(t)
	outside := netns(b.lan.Netns())
	outside.serveNames(t)
	outside.serveSources(t, hostPort)
	cluster, single := b.cluster(2, "busybox"), b.dockerHost("busybox")

	var bridge, overlay results
	together(t, map[string]func(*testing.T){
		"bridge": func(t *testing.T) {
			h := single.in(t)
			bridge = observeAll(t, newSide(h, h, onBridge), outside)
		},
		"overlayd": func(t *testing.T) {
			overlay = observeAll(t, newSide(cluster[0].in(t), cluster[1].in(t), onOverlayd), outside)
		},
	})
	if t.Failed() || bridge == nil || overlay == nil { // -run can leave a side out
		return
	}

	version := single.Sh("docker version --format '{{.Server.Version}}'")
	major, err := strconv.Atoi(strings.Split(version, ".")[0])
	linktest.Must(t, err)
	differing := 0
	for _, o := range observations {
		if bridge[o.name] != overlay[o.name] {
			differing++
			t.Logf("%s: %v on the bridge, %v on overlayd", o.name, bridge[o.name], overlay[o.name])
		}
	}
	t.Logf("%d of %d observations differ on Docker %s", differing, len(observations), version)

	// The problems come last, because the runner's summary repeats only the last messages.
	for _, problem := range judge(slices.Concat(supplements, observations), acceptedOn(major), bridge, overlay) {
		t.Error(problem)
	}
}

func observeAll(t *testing.T, s *side, outside netns) results {
	s.start()
	s.prepare(t, outside)
	all := results{}
	for _, o := range slices.Concat(supplements, observations) {
		all[o.name] = result{a: s.a.byRole(o.observe(s.a)), b: s.b.byRole(o.observe(s.b))}
	}
	return all
}

// together runs subtests that mostly wait, all at once. With t.Parallel, only one for each core would run.
func together(t *testing.T, subtests map[string]func(*testing.T)) {
	var running sync.WaitGroup
	for name, subtest := range subtests {
		running.Go(func() { t.Run(name, subtest) })
	}
	running.Wait()
}

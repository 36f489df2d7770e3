//go:build soak

package interop

import (
	"fmt"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestUpgradeOfFourthRelease is like TestUpgradeOfFifthRelease, at cluster version 5.
func TestUpgradeOfFourthRelease(t *testing.T) { upgradeAndGoBack(t, fourthRelease, (*member).replace) }

// TestRollingUpgradeUnderTraffic upgrades three managers and a worker of 0.6.0 node by node, and then takes each back. Every host has
// traffic during each step, also the one whose daemon is replaced. The fast path loses no ping. An encrypted network stops with its
// daemon, so its connections only have to survive.
func TestRollingUpgradeUnderTraffic(t *testing.T) {
	root(t)
	old, err := buildSixth()
	linktest.Must(t, err)
	all, _ := places(t, lab.IPv4, 4, nil)
	for _, m := range all {
		m.release = old
		m.start()
	}
	join(t, all, 3)
	s := script{t: t, h1: all[0], h2: all[3]}
	s.h1.sh("cluster finish-upgrade")
	s.h1.sh("network create %s --subnet 10.42.0.0/24", network)
	s.h1.sh("network create vault --subnet 10.43.0.0/24 --encrypted")
	plain := attach(t, all)
	var vault []*container
	for i, m := range all {
		vault = append(vault, s.add(m, "vault", fmt.Sprint("v", i), ""))
	}
	meet(t, plain)
	meet(t, vault)
	policyHolds := s.withPolicy()
	next := func(i int) int { return (i + 1) % len(all) }
	var echoes []func(string)
	for i := range all {
		echoes = append(echoes, echoing(t, vault[i], vault[next(i)]))
	}
	was := essence(t, s.h1)

	replaceAll := func(to release, version string) {
		for _, m := range all {
			what := fmt.Sprintf("%s gets %s", m.host.Name(), version)
			var talks []*traffic
			for i := range all {
				talks = append(talks, keepTalking(t, plain[i], plain[next(i)]))
			}
			m.replace(to)
			settled(t, "all managers to be reachable", func() (bool, string) {
				out, _, _ := s.h1.try("node", "ls")
				return strings.Count(out, "Leader") == 1 && strings.Count(out, "Reachable") == 2, out
			})
			meet(t, vault)
			policyHolds()
			for _, echo := range echoes {
				echo(what)
			}
			for _, talk := range talks {
				talk.end(t, what)
			}
			now := essence(t, s.h1)
			if now != was {
				t.Errorf("%s: the cluster is\n%s\nand was\n%s", what, now, was)
			}
		}
	}
	replaceAll(release{}, "this release")
	s.shows(s.h1, "cluster inspect", "cluster version 7", "nodes can go back to 0.6.0")
	replaceAll(old, "0.6.0")
}

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// tier is a make target that runs tests.
type tier int

const (
	fast tier = iota
	race      // the tests of fast again, under the race detector
	e2e
	soak
)

var tierNames = []string{"test", "race", "e2e", "soak"}

// tags returns the build tags of a tier. soak includes e2e, whose helpers its tests may use.
func (t tier) tags() []string { return map[tier][]string{e2e: {"e2e"}, soak: {"e2e", "soak"}}[t] }

func parseTiers(list string) ([]tier, error) {
	var tiers []tier
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(tierNames, name)
		if i < 0 {
			return nil, fmt.Errorf("%q is no tier; use %s", name, strings.Join(tierNames, ", "))
		}
		tiers = append(tiers, tier(i))
	}
	return tiers, nil
}

// pkg is a package with its tests of all tiers.
type pkg struct {
	name  string // the import path within the module
	path  string
	dir   string
	tests []test
}

// selection says which tests run.
type selection struct {
	tiers []tier
	run   *regexp.Regexp // of test names; nil = all
	race  *regexp.Regexp // of the packages that the race detector covers; nil = none
}

// suite is a test binary.
type suite struct {
	*pkg
	race   bool
	binary string // "" until it is built
}

func (s *suite) String() string {
	if s.race {
		return s.name + " (race)"
	}
	return s.name
}

// job is one run of a test.
type job struct {
	suite *suite
	test
}

// plan is what a selection runs, and what it does not.
type plan struct {
	suites []*suite
	jobs   []job
	others map[tier]int // number of jobs in the tiers that were not selected
}

// newPlan selects tests in the order of the packages.
func newPlan(pkgs []*pkg, s selection) plan {
	p := plan{others: map[tier]int{}}
	for _, pk := range pkgs {
		covered := s.race != nil && s.race.MatchString(pk.name)
		suites := map[bool]*suite{false: {pkg: pk}, true: {pkg: pk, race: true}}
		for _, t := range pk.tests {
			if s.run != nil && !s.run.MatchString(t.name) {
				continue
			}
			for _, r := range runsOf(t, covered) {
				if slices.Contains(s.tiers, r.tier) {
					p.add(suites[r.race], t)
				} else {
					p.others[r.tier]++
				}
			}
		}
	}
	return p
}

// testRun is the tier and the build in which a test runs.
type testRun struct {
	tier tier
	race bool
}

// runsOf returns all runs of a test. covered says whether the race detector covers its package.
func runsOf(t test, covered bool) (runs []testRun) {
	raced := t.inRace && (covered && !t.norace || !t.inPlain)
	if t.tier != fast {
		runs = append(runs, testRun{t.tier, raced})
	} else {
		if t.inPlain {
			runs = append(runs, testRun{fast, false})
		}
		if raced {
			runs = append(runs, testRun{race, true})
		}
	}
	if t.soak && t.tier != soak {
		runs = append(runs, testRun{soak, !t.inPlain})
	}
	return runs
}

func (p *plan) add(s *suite, t test) {
	if !slices.Contains(p.suites, s) {
		p.suites = append(p.suites, s)
	}
	p.jobs = append(p.jobs, job{s, t})
}

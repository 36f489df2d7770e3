//go:build e2e

package compose

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	referencePage    = "docs/reference/compose.md"
	referenceSection = "## Differences from Docker's bridge"
)

// difference is a row of the manual's table.
type difference struct {
	row         string  // its first cell
	onOverlayd  results // of the observations that it explains
	sinceDocker int     // the major version of the oldest tested engine that has it; 0 for all
}

var differences = []difference{
	{row: "a second interface", onOverlayd: results{
		"interfaces":  both("lo eth0 eth1"),
		"hostname -I": both("self self-on-gwbridge"),
	}},
	{row: "the default route", onOverlayd: results{
		"default route":               both("via gwbridge dev eth1"),
		"address towards the outside": both("self-on-gwbridge"),
	}},
	{row: "further routes", onOverlayd: results{"other routes": both("169.254.53.53 224.0.0.0/4 255.255.255.255")}},
	{row: "`hostname -i`", sinceDocker: 28, onOverlayd: results{"hostname -i": {a: "self", b: "::ffff:self"}}},
	{row: "the MTU", onOverlayd: results{"MTU": both("1450")}},
	{row: "`links`", onOverlayd: results{"name by a link to the peer": {a: unknown, b: notObserved}}},
	{row: "replica numbers", onOverlayd: results{"name of replica 2": both(unknown)}},
	{row: "the subnet's first address", onOverlayd: results{"source at the subnet's first address": both("no route to host")}},
	{row: "the source at `host-gateway`", onOverlayd: results{"source at host-gateway": both("self-on-gwbridge")}},
	{row: "the source at a published port", onOverlayd: results{
		"own port by the host's address": both("gwbridge"),
		"port on 127.0.0.1":              both("gwbridge"),
		"port by ::1":                    both("gwbridge"),
	}},
	{row: "the gateway in `docker inspect`", onOverlayd: results{"gateway in docker inspect": both("none")}},
}

// acceptedOn returns the results that differ on an engine, by its major version.
func acceptedOn(docker int) results {
	accepted := results{}
	for _, d := range differences {
		if docker >= d.sinceDocker {
			maps.Copy(accepted, d.onOverlayd)
		}
	}
	return accepted
}

// TestDifferencesAreDocumented ties the list to the manual, so that no difference is accepted without telling users what to do.
func TestDifferencesAreDocumented(t *testing.T) {
	made := slices.Concat(supplements, observations)
	workarounds := documentedWorkarounds(t)
	for _, d := range differences {
		if workarounds[d.row] == "" {
			t.Errorf("%s has no row %q with a workaround", referencePage, d.row)
		}
		delete(workarounds, d.row)
		for name := range d.onOverlayd {
			if !slices.ContainsFunc(made, func(o observation) bool { return o.name == name }) {
				t.Errorf("the difference %q lists %q, which is no observation", d.row, name)
			}
		}
	}
	for row := range workarounds {
		t.Errorf("%s has the row %q, which no observation shows", referencePage, row)
	}
}

// documentedWorkarounds returns the last cells of the section's first table, by the first cells.
func documentedWorkarounds(t *testing.T) map[string]string {
	page, err := os.ReadFile("../../../" + referencePage)
	linktest.Must(t, err)
	_, section, _ := strings.Cut(string(page), "\n"+referenceSection+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, rows, found := strings.Cut(section, "---|\n")
	if !found {
		t.Fatalf("%s has no table under %q", referencePage, referenceSection)
	}
	rows, _, _ = strings.Cut(rows, "\n\n")
	workarounds := map[string]string{}
	for row := range strings.Lines(rows) {
		cells := strings.Split(strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(row), "|"), "|"), "|")
		workarounds[strings.TrimSpace(cells[0])] = strings.TrimSpace(cells[len(cells)-1])
	}
	return workarounds
}

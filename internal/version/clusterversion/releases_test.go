package clusterversion

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
)

// The manual's table has the present release, and then the earlier ones.
func TestReleasesMatchManual(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/upgrading.md")
	if err != nil {
		t.Fatal(err)
	}
	var got, want []string
	for _, row := range regexp.MustCompile("(?m)^\\| ([0-9.]+) \\| `v.*` \\| (\\d+) \\|$").FindAllStringSubmatch(string(manual), -1) {
		want = append(want, row[1]+" "+row[2])
	}
	for _, r := range releases {
		got = append(got, fmt.Sprint(r.name, " ", r.version))
	}
	if len(want) == 0 || !slices.Equal(got, want[1:]) {
		t.Errorf("the earlier releases are %q, and the manual has %q", got, want)
	}
}

func TestEffect(t *testing.T) {
	for r, want := range map[Raise]string{{4, 5}: "0.3.0", {1, 4}: "0.2.0 or 0.1.0", {2, 3}: "a release that lacks this version"} {
		if got := r.Effect(); got != "nodes cannot go back to "+want {
			t.Errorf("%v: %s", r, got)
		}
	}
}

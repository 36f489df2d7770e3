package clusterversion

import (
	"fmt"
	"slices"
	"strings"
)

// releases has each release before this one, newest first, with the highest cluster version that it supports.
var releases = []struct {
	name    string
	version uint32
}{{"0.6.0", 7}, {"0.5.0", 6}, {"0.4.0", 5}, {"0.3.0", 4}, {"0.2.0", 3}, {"0.1.0", 1}}

// Releases returns the earlier releases that support a cluster version, newest first.
func Releases(version uint32) (names []string) {
	for _, r := range releases {
		if r.version >= version {
			names = append(names, r.name)
		}
	}
	return names
}

// Raise is a step to a higher cluster version.
type Raise struct{ From, To uint32 }

// Done is the warning of a command that has raised the version.
func (r Raise) Done() string {
	return fmt.Sprintf("this command raised the cluster version from %d to %d: %s", r.From, r.To, r.Effect())
}

// Planned is the warning of a dry run.
func (r Raise) Planned() string {
	return fmt.Sprintf("this command would raise the cluster version from %d to %d: after that, %s", r.From, r.To, r.Effect())
}

// Effect names the releases that the step excludes.
func (r Raise) Effect() string {
	kept := Releases(r.To)
	lost := slices.DeleteFunc(Releases(r.From), func(name string) bool { return slices.Contains(kept, name) })
	if len(lost) == 0 {
		return "nodes cannot go back to a release that lacks this version"
	}
	return "nodes cannot go back to " + strings.Join(lost, " or ")
}

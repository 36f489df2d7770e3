package version

import (
	"cmp"
	"regexp"
	"runtime/debug"
)

// Number is the version of this source tree. CONTRIBUTING.md says when and how to raise it.
const Number = "0.7.0"

const module = "github.com/overlayd/overlayd"

// pseudoVersion matches the end of a version that Go has made up for a commit without a tag.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})$`)

// Of returns the version of a program, such as v0.4.0, and its commit. The commit is empty if Go has recorded none, and ends in
// "-dirty" if there were uncommitted changes. A program of another module, which only imports this one, has its own version.
func Of(info *debug.BuildInfo) (version, revision string) {
	dirty := false
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			revision = s.Value
		case "vcs.modified":
			dirty = s.Value == "true"
		}
	}
	if dirty && revision != "" {
		revision += "-dirty"
	}
	if info.Main.Path != module {
		return cmp.Or(info.Main.Version, "(devel)"), revision
	}
	if m := pseudoVersion.FindStringSubmatch(info.Main.Version); m != nil { // all that `go install PACKAGE@COMMIT` records
		revision = cmp.Or(revision, m[1])
	}
	return "v" + Number, revision
}

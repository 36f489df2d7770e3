//go:build e2e

package compose

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// result is what the services a and b have observed. With overlayd, a is on the host that has created the network, and b on the other.
type result struct{ a, b string }

// results are by the names of the observations.
type results map[string]result

func both(text string) result { return result{text, text} }

func (r result) String() string {
	if r.a == r.b {
		return fmt.Sprintf("%q", r.a)
	}
	return fmt.Sprintf("%q from a and %q from b", r.a, r.b)
}

func (r result) matches(pattern string) bool {
	whole := regexp.MustCompile("^(?:" + pattern + ")$")
	return whole.MatchString(r.a) && (r.b == notObserved || whole.MatchString(r.b))
}

// judge returns what is wrong with a comparison. accepted has the results on overlayd that may, and must, differ from the bridge's.
func judge(made []observation, accepted, bridge, overlay results) (problems []string) {
	report := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	for _, o := range made {
		reference, got := bridge[o.name], overlay[o.name]
		want, listed := accepted[o.name]
		switch {
		case !reference.matches(o.onBridge):
			report("%s does not work on the bridge: got %v, want %q", o.name, reference, o.onBridge)
		case !listed && got != reference:
			report("%s differs: %v on the bridge, %v on overlayd", o.name, reference, got)
		case listed && got == reference:
			report("%s no longer differs; remove it from the list of differences and from %s", o.name, referencePage)
		case listed && got != want:
			report("%s differs in another way than listed: got %v, want %v", o.name, got, want)
		}
	}
	return problems
}

func TestJudge(t *testing.T) {
	works, broken, other := both("works"), both("broken"), both("other")
	for _, c := range []struct {
		name            string
		accepted        results
		bridge, overlay result
		want            string
	}{
		{"equal", nil, works, works, ""},
		{"listed", results{"x": other}, works, other, ""},
		{"not listed", nil, works, other, "x differs:"},
		{"only on the second host", nil, works, result{"works", "other"}, "x differs:"},
		{"listed in vain", results{"x": other}, works, works, "no longer differs"},
		{"worse than listed", results{"x": other}, works, broken, "another way"},
		{"broken on both sides", nil, broken, broken, "does not work on the bridge"},
		{"never observed", nil, both(notObserved), both(notObserved), "does not work on the bridge"},
	} {
		problems := judge([]observation{{name: "x", onBridge: "works"}}, c.accepted, results{"x": c.bridge}, results{"x": c.overlay})
		got := strings.Join(problems, "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

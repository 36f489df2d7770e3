package rules

import (
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

func TestPathTest(t *testing.T) {
	const reached, lost, unknown = "[h2] []", "[] [h2]", "[] []"
	kinds := []pathmtu.TestResult{
		{Shape: probe.ShapePlain}, {Shape: probe.ShapeVXLAN}, {Shape: probe.ShapePlain, Full: true}, {Shape: probe.ShapeVXLAN, Full: true},
	}
	for name, c := range map[string]struct {
		back []int // of each kind that was sent
		want string
	}{
		"not tested":          {nil, unknown},
		"closed port":         {[]int{0}, lost},
		"still measuring":     {[]int{3}, unknown},
		"all":                 {[]int{3, 3, 3, 1}, reached},
		"VXLAN is eaten":      {[]int{3, 0, 0, 0}, lost},
		"large VXLAN":         {[]int{3, 3, 3, 0}, lost},
		"a narrower way back": {[]int{3, 3, 0, 0}, unknown},
	} {
		l := new(link)
		l.node.Name = "h2"
		for i, back := range c.back {
			result := kinds[i]
			result.Back = back
			l.path.Tests = append(l.path.Tests, result)
		}
		paths := pathTest("h1", []*link{l})
		if got := fmt.Sprint(paths.Reached, paths.Lost); got != c.want {
			t.Errorf("%s: reached and lost are %s, want %s", name, got, c.want)
		}
	}
}

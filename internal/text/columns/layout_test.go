//test:norace

package columns

import "testing"

func TestLayout(t *testing.T) {
	brackets := func(cell string) string { return "[" + cell + "]" }
	for _, tc := range []struct {
		name   string
		layout Layout
		row    []string
		line   string
		width  int
	}{
		{"left", Layout{}, []string{"a", "1"}, "a     1", 10},
		{"right", Layout{Columns: []Column{{}, {Right: true}}}, []string{"a", "1"}, "a        1", 10},
		{"runes", Layout{}, []string{"µs", "1"}, "µs    1", 10},
		{"indent", Layout{Indent: "  "}, []string{"a", "1"}, "  a     1", 12},
		{"hidden", Layout{Columns: []Column{{Hidden: true}}}, []string{"a", "1"}, "1", 4},
		{"colours", Layout{Paint: brackets}, []string{"a", "1"}, "[a]     [1]", 10},
		{"earlier width", Layout{Columns: []Column{{Width: 6}}}, []string{"a", "1"}, "a       1", 12},
		{"empty cell", Layout{}, []string{"", "1"}, "      1", 10},
		{"short row", Layout{}, []string{"a"}, "a", 10},
		{"overflow", Layout{}, []string{"longer", "1", "more"}, "longer  1     more", 10},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.layout.Widen([]string{"NAME", "MTU"}, []string{"grün", "1450"})
			if got := tc.layout.Line(tc.row); got != tc.line {
				t.Errorf("line %q, want %q", got, tc.line)
			}
			if got := tc.layout.Width(); got != tc.width {
				t.Errorf("width %d, want %d", got, tc.width)
			}
		})
	}
}

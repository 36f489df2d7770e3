package yamlfile

import (
	"slices"
	"strconv"
	"strings"
)

// Lines records the line numbers of a file's keys and list items. The zero value represents an empty file.
type Lines struct {
	line  int
	key   string  // "" for an item of a list
	bare  bool    // it is an item without quotes in a list with brackets
	below []Lines // keys, or items in their order
}

// Empty reports whether the file has no document.
func (l Lines) Empty() bool { return l.line == 0 }

// Find returns the line of a path such as networks[0].vni, and whether the file has that path. If it does not, the line is that of
// the nearest key above, or 0.
func (l Lines) Find(path string) (line int, present bool) {
	found, present := l.nearest(path)
	return found.line, present
}

// Bare reports whether a path leads to an item that only commas set apart from its neighbours.
func (l Lines) Bare(path string) bool {
	found, present := l.nearest(path)
	return present && found.bare
}

func (l Lines) nearest(path string) (found Lines, present bool) {
	for step := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '.' || r == '[' }) {
		i, err := strconv.Atoi(strings.TrimSuffix(step, "]"))
		if err != nil {
			i = slices.IndexFunc(l.below, func(b Lines) bool { return b.key == step })
		}
		if i < 0 || i >= len(l.below) {
			return found, false
		}
		l = l.below[i]
		found = l
	}
	return found, found.line != 0
}

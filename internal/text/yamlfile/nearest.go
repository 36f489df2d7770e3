package yamlfile

import (
	"fmt"
	"strings"
)

// Unknown reports an unknown word and suggests the closest known one. what names the kind of word.
func Unknown(what, word string, known []string) error {
	if near, ok := nearest(word, known); ok {
		return fmt.Errorf("unknown %s: did you mean %s?", what, near)
	}
	return fmt.Errorf("unknown %s: choose from %s", what, strings.Join(known, ", "))
}

// nearest returns the known word with the smallest edit distance, if it is close enough to be a typo.
func nearest(word string, known []string) (string, bool) {
	best, bestCost := "", max(len(word)/3, 2)+1
	for _, k := range known {
		if len(word) >= 2*len(k) { // it takes at least len(k) edits
			continue
		}
		if cost := edits(strings.ToLower(word), k); cost < bestCost && cost < len(k) {
			best, bestCost = k, cost
		}
	}
	return best, best != ""
}

// edits returns the optimal string alignment distance between a and b: the number of byte insertions, deletions,
// replacements and adjacent swaps.
func edits(a, b string) int {
	// Three rows of the table: two above, the one above, and the one being filled.
	two, one, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range one {
		one[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			change := 1
			if a[i-1] == b[j-1] {
				change = 0
			}
			row[j] = min(one[j]+1, row[j-1]+1, one[j-1]+change)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], two[j-2]+1)
			}
		}
		two, one, row = one, row, two
	}
	return one[len(b)]
}

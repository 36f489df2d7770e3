//go:build race

package virtualtest

// Race reports whether the race detector is on.
const Race = true

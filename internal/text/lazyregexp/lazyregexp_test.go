package lazyregexp

import (
	"os"
	"testing"
)

func panics(f func()) (did bool) {
	defer func() { did = recover() != nil }()
	f()
	return false
}

func TestWhenItCompiles(t *testing.T) {
	defer func(args []string) { os.Args = args }(os.Args)
	os.Args = []string{"/tmp/some.test"}
	if !panics(func() { MustCompile("(") }) {
		t.Error("a test binary accepts a bad pattern")
	}
	os.Args = []string{"overlayctl"}
	var bad Regexp
	if panics(func() { bad = MustCompile("(") }) || !panics(func() { bad.MatchString("") }) {
		t.Error("a program does not compile at the first use")
	}
	if got := MustCompile(`\d+`).FindString("h12"); got != "12" {
		t.Errorf("found %q", got)
	}
}

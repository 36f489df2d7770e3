package health

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestLogsOnChange(t *testing.T) {
	var out strings.Builder
	tr := New(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}})))
	c := &Check{Level: slog.LevelWarn, Message: "broken", Resolved: "fixed"}
	one, two := errors.New("one"), errors.New("two")
	for i, step := range []struct {
		subject string
		err     error
		want    string
	}{
		{"a", nil, ""},
		{"a", one, "level=WARN msg=broken of=a error=one\n"},
		{"a", one, ""},
		{"b", one, "level=WARN msg=broken of=b error=one\n"},
		{"a", two, "level=WARN msg=broken of=a error=two\n"},
		{"a", nil, "level=INFO msg=fixed of=a\n"},
		{"a", nil, ""},
	} {
		out.Reset()
		if changed := tr.Set(c, step.subject, step.err, "of", step.subject); out.String() != step.want || changed != (step.want != "") {
			t.Errorf("step %d: changed is %v, logged %q, want %q", i, changed, out.String(), step.want)
		}
	}
}

func TestProblems(t *testing.T) {
	tr := New(slog.New(slog.DiscardHandler))
	listed, logged := &Check{Name: "disk"}, &Check{Message: "only logged"}
	tr.SetText(listed, "a", "z")
	tr.SetText(listed, "b", "y")
	tr.SetText(logged, "b", "x")
	if p := tr.Problems(); len(p) != 2 || p[0] != (Problem{listed, "b", "y"}) || p[1] != (Problem{listed, "a", "z"}) {
		t.Errorf("got %v", p)
	}
	tr.Forget("b")
	if p := tr.Problems(); len(p) != 1 || tr.Text(logged, "b") != "" || tr.Text(listed, "a") != "z" {
		t.Errorf("after Forget: %v", p)
	}
}

func TestOnce(t *testing.T) {
	var out strings.Builder
	tr, c := New(slog.New(slog.NewTextHandler(&out, nil))), &Check{Message: "broken", Once: true}
	for _, text := range []string{"one", "two", "", "three", "four"} {
		tr.SetText(c, "", text)
	}
	if strings.Count(out.String(), "broken") != 2 || tr.Text(c, "") != "four" {
		t.Errorf("the problem is %q, and the log has\n%s", tr.Text(c, ""), &out)
	}
}

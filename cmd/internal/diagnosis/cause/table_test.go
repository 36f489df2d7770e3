package cause

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/text/referencetest"
)

//test:norace

func TestRender(t *testing.T) {
	args := ID("").With(Args{"a": "x y", "on": true, "off": false, "none": netip.Addr{}, "text": "{a}[on:z]"}).Args
	for template, want := range map[string]string{
		"{a} {$a} {later}":          "x y 'x y' {later}",
		"[on:{a}][!on:no]":          "x y",
		"[off:no][none:no][!off:1]": "1",
		"[missing:no]list: [{a}]":   "list: [x y]",
		"{text}":                    "{a}[on:z]",
	} {
		if got := render(template, args); got != want {
			t.Errorf("%s: got %q, want %q", template, got, want)
		}
	}
}

func FuzzRender(f *testing.F) {
	f.Add("{b}[b:c]")
	f.Fuzz(func(t *testing.T, value string) {
		if got := render("<[b:{a}]>", map[string]string{"a": value, "b": "set"}); got != "<"+value+">" {
			t.Errorf("%q became %q", value, got)
		}
	})
}

func TestTable(t *testing.T) {
	seen := map[ID]bool{}
	for _, e := range slices.Concat(parts...) {
		if seen[e.ID] {
			t.Errorf("%s is in the table twice", e.ID)
		}
		seen[e.ID] = true
	}
	for _, e := range All() {
		if e.Problem+e.Event != "" && !slices.Contains([]string{loss, risk, notice}, e.Severity) {
			t.Errorf("%s has the severity %q", e.ID, e.Severity)
		}
		for _, text := range e.texts() {
			for _, m := range optional.FindAllStringSubmatch(*text, -1) {
				if strings.Contains(m[3], "[") {
					t.Errorf("%s nests optional texts: %s", e.ID, m[0])
				}
			}
		}
	}
}

func TestNoSystemdInPods(t *testing.T) {
	for _, e := range All() {
		fix := cmp.Or(e.PodFix, e.Fix)
		if strings.Contains(fix, "systemctl") && strings.Contains(fix, " overlayd`") || strings.Contains(fix, "journalctl") {
			t.Errorf("%s needs a PodFix, because a pod has no unit: %s", e.ID, fix)
		}
	}
	if NodeDownRejected.Entry().PodFix != "" {
		t.Error("a variant with a fix of its own inherits another one for pods")
	}
}

// forReaders writes the arguments of a template in capitals, and keeps the brackets of its optional texts.
func forReaders(template string) string {
	text := optional.ReplaceAllString(strings.ReplaceAll(template, "{enter}", ""), "[$3]")
	text = placeholder.ReplaceAllStringFunc(text, func(name string) string { return strings.ToUpper(strings.Trim(name, "{$}")) })
	return referencetest.Text(strings.NewReplacer("][", "] [", "](", "] (").Replace(text))
}

func TestReferenceFindings(t *testing.T) {
	const page = "../../../../docs/reference/findings.md"
	doctor := referencetest.Header("cause", "check", "severity", "problem", "fix")
	explain := referencetest.Header("cause", "check", "step", "why", "fix")
	events := referencetest.Header("cause", "severity", "event", "fix")
	for _, e := range All() {
		id, fix := referencetest.Code(string(e.ID)), forReaders(e.Fix)
		switch {
		case e.Event != "":
			events += referencetest.Row(id, e.Severity, forReaders(e.Event), fix)
		case e.Decision != "":
			explain += referencetest.Row(id, referencetest.Code(string(cmp.Or(e.StepCheck, e.Check))), forReaders(e.Decision), forReaders(e.Reason), fix)
		case e.Problem != "":
			doctor += referencetest.Row(id, referencetest.Code(string(e.Check)), e.Severity, forReaders(e.Problem), fix)
		}
	}
	referencetest.Check(t, page, "doctor", doctor)
	referencetest.Check(t, page, "explain", explain)
	referencetest.Check(t, page, "events", events)
}

func TestParsePlace(t *testing.T) {
	for text, want := range map[string]Place{
		"container web (10.0.0.2)": {PlaceContainer, "web (10.0.0.2)"},
		"pod default/db":           {PlacePod, "default/db"},
		"path to 192.0.2.1":        {PlacePathTo, "192.0.2.1"},
		"containers":               {Name: "containers"},
		"":                         {},
	} {
		got := ParsePlace(text)
		if got != want || got.Kind != "" && got.Kind.Named(got.Name) != text {
			t.Errorf("%q: got %+v, want %+v", text, got, want)
		}
	}
}

func TestColumnsAreInherited(t *testing.T) {
	for id, want := range map[ID]Blame{
		StepRule:                  BlameRule,
		StepForwardRule:           BlameRule,
		StepOwnRule:               BlameNobody,
		StepPortClosed + ".newer": BlameServer,
		StepKernel:                BlameHost,
		"":                        BlameHost,
	} {
		if got := id.Blame(); got != want {
			t.Errorf("%q has the blame %d, want %d", id, got, want)
		}
	}
	if got := TooWideBridge.Harm(); got != HarmsLargePackets {
		t.Errorf("%s has the harm %d", TooWideBridge, got)
	}
}

package cause

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// ID names a cause. It is API. An ID such as "no_route.reject" is a variant, which inherits its empty fields from "no_route".
type ID string

// Is reports whether id is family, or a variant of it.
func (id ID) Is(family ID) bool {
	return id == family || strings.HasPrefix(string(id), string(family)+".")
}

// Intended reports whether id stands for drops that the configuration asks for.
func (id ID) Intended() bool { return id.Is(FirewallDropDeliberate) || id == SourceIPSpoofed }

// Known reports whether the table of this release has id.
func (id ID) Known() bool { return table()[id].ID != "" }

// The severities, as in Finding.weight.
const (
	loss   = "loss"   // traffic was seen to fail, or certainly does
	risk   = "risk"   // it may fail
	notice = "notice" // no action is needed
)

// Entry is a row of the table. Its texts are templates.
type Entry struct {
	ID ID
	// Severity applies with full evidence. A rule lowers it if the loss is over, or if no traffic was seen to fail.
	Severity string
	Fix      string
	// PodFix replaces Fix where Kubernetes runs overlayd. It has no arguments, and is inherited only together with Fix.
	PodFix string

	// These are for doctor.
	Check   Check // Finding.check; the default is the ID without its variant
	Problem string
	Effect  string
	Harm    Harm

	// These are for explain.
	StepCheck Check // Step.check; the default is Check
	Decision  string
	Reason    string
	Blame     Blame // for doctor, if it traces attempts to this step

	Event string // the text for events
}

// parts has the entries of each file. It is constant once the package is initialised.
var parts [][]Entry

// register adds entries to the table. Call it as `var _ = register(...)`.
func register(entries []Entry) struct{} {
	parts = append(parts, entries)
	return struct{}{}
}

// table is built at its first use, because most commands never need it.
var table = sync.OnceValue(func() map[ID]Entry {
	all := slices.Concat(parts...)
	slices.SortFunc(all, byID) // a parent sorts ahead of its variants
	out := make(map[ID]Entry, len(all))
	for _, e := range all {
		dot := strings.LastIndexByte(string(e.ID), '.')
		if dot >= 0 {
			e.inherit(out[e.ID[:dot]])
		}
		family, _, _ := strings.Cut(string(e.ID), ".")
		e.Check = cmp.Or(e.Check, Check(family))
		out[e.ID] = e
	}
	return out
})

func byID(a, b Entry) int { return cmp.Compare(a.ID, b.ID) }

func (e *Entry) inherit(parent Entry) {
	e.Severity = cmp.Or(e.Severity, parent.Severity)
	e.Check = cmp.Or(e.Check, parent.Check)
	e.StepCheck = cmp.Or(e.StepCheck, parent.StepCheck)
	if e.Fix == "" {
		e.PodFix = cmp.Or(e.PodFix, parent.PodFix)
	}
	inherited := parent.texts()
	for i, text := range e.texts() {
		*text = cmp.Or(*text, *inherited[i])
	}
}

func (e *Entry) texts() []*string {
	return []*string{&e.Fix, &e.Problem, &e.Effect, &e.Decision, &e.Reason, &e.Event}
}

// All returns the table, sorted by ID.
func All() []Entry { return slices.SortedFunc(maps.Values(table()), byID) }

// Entry returns the row of an ID. It is zero for an ID of a newer release.
func (id ID) Entry() Entry {
	e := table()[id]
	if !reworded.Load() {
		return e
	}
	for _, text := range e.texts() {
		if *text != "" {
			*text = "reworded"
		}
	}
	return e
}

var reworded atomic.Bool

// Reworded calls f while every text of the table is the same word. A test shows with it that no decision reads a sentence. Such a
// test must not run in parallel with others.
func Reworded(f func()) {
	reworded.Store(true)
	defer reworded.Store(false)
	f()
}

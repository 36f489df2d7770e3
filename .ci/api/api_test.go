package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// before is a small module and after a later version of it. Each name that starts with Bad has lost something, and
// no other has.
const before = `package m

import "io"

const (
	Kept    = 1
	BadKind = "a"
)

var BadVar int

func KeptFunc(r Moved, w io.Writer) error { return nil }
func BadArgument(r Moved)              {}
func BadGone()                         {}
func Generic[T any](t T) []T           { return nil }
func BadGeneric[T any](t T) []T        { return nil }

type Moved struct{ A int }

func (Moved) Value()    {}
func (*Moved) Pointer() {}

type BadStruct struct {
	Kept, Gone int
	Changed    *Moved
	private    int
}

type Badcomparable struct{ private int }

type BadMethods struct{}

func (BadMethods) Kept()         {}
func (BadMethods) Gone()         {}
func (BadMethods) Changed(Moved) {}
func (BadMethods) ToPointer()    {}

type Interface interface{ Do(Moved) }
type BadInterface interface{ Do() }
type Sealed interface{ do() }
type BadUnderlying []Moved
type Pair[K comparable, V any] struct{ Key K; Value V }
type BadPair[K comparable, V any] struct{ Key K; Value V }
type Alias = Interface
`

const after = `package m

import (
	"io"

	"example.org/m/other"
)

const (
	Added   = 0
	Kept    = 2
	BadKind = 1
)

var BadVar int64

func KeptFunc(renamed other.Here, w io.Writer) error { return nil }
func BadArgument(r *Moved)                        {}
func Generic[U any](u U) []U                      { return nil }
func BadGeneric[T any](t T) []*T                  { return nil }

type Moved = other.Here

type BadStruct struct {
	Added   string
	Kept    int
	Changed Moved
}

type Badcomparable struct{ private []int }

type BadMethods struct{}

func (BadMethods) Kept()          {}
func (BadMethods) Added()         {}
func (BadMethods) Changed() Moved { return Moved{} }
func (*BadMethods) ToPointer()    {}

type Interface interface{ Do(other.Here) }
type BadInterface interface{ Do(); More() }
type Sealed interface{ do(); More() }
type BadUnderlying []int
type Pair[A comparable, B any] struct{ Key A; Value B }
type BadPair[K comparable, V any] struct{ Key V; Value K }
type Alias = Interface
`

func TestCompare(t *testing.T) {
	old := write(t, map[string]string{
		"m.go": before, "svc1connect/svc.go": "package svc1connect\ntype Service interface{ Do() }", "gone/gone.go": "package gone", "command/main.go": "package main\nfunc main() {}\ntype Gone int",
		"internal/gone/gone.go": "package gone",
	})
	now := write(t, map[string]string{
		"m.go": after, "command/main.go": "package main\nfunc main() {}",
		"svc1connect/svc.go": "package svc1connect\ntype Service interface{ Do(); More() }",
		"other/other.go":     "package other\ntype Here struct{ A, B int }\nfunc (Here) Value() {}\nfunc (*Here) Pointer() {}",
	})
	for _, same := range []*module{old, now} {
		if findings, err := compare(same, same); err != nil || len(findings) > 0 {
			t.Errorf("a module differs from itself: %q, %v", findings, err)
		}
	}
	findings, err := compare(old, now)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, f := range findings {
		name, _, _ := strings.Cut(f, ": ")
		names = append(names, strings.TrimPrefix(name, "example.org/m"))
	}
	want := []string{
		".BadArgument", ".BadGeneric", ".BadGone", ".BadInterface", ".BadKind",
		".BadMethods.Changed", ".BadMethods.Gone", ".BadMethods.ToPointer",
		".BadPair.Key", ".BadPair.Value", ".BadStruct.Changed", ".BadStruct.Gone",
		".BadUnderlying", ".BadVar", ".Badcomparable", "/gone",
	}
	slices.Sort(names)
	if !slices.Equal(names, want) {
		t.Errorf("findings about\n%q\nwant\n%q\n%s", names, want, strings.Join(findings, "\n"))
	}
}

// An alias promises the members of an internal type, and not its name or place.
func TestAliasOfInternalType(t *testing.T) {
	module := func(name, members string) *module {
		return write(t, map[string]string{
			"m.go":             "package m\nimport \"example.org/m/internal/in\"\ntype T = in." + name + "\nfunc Use(T) {}",
			"internal/in/t.go": "package in\ntype Free struct{ " + name + " int }\ntype " + name + " " + members,
		})
	}
	old := module("Old", "struct{ Kept, Gone int }\nfunc (*Old) Method() {}\nfunc (Old) Lost() {}")
	now := module("New", "struct{ Kept, More int }\nfunc (*New) Method() {}\nfunc (*New) Fresh() {}")
	findings, err := compare(old, now)
	if want := []string{"example.org/m.T.Lost: the method is gone; keep it", "example.org/m.T.Gone: the field is gone; keep it"}; err != nil || !slices.Equal(findings, want) {
		t.Errorf("findings %q, %v; want %q", findings, err, want)
	}
	if got, err := added(old, now); err != nil || !slices.Equal(got, []string{"example.org/m.T.Fresh", "example.org/m.T.More"}) {
		t.Errorf("added %q, %v", got, err)
	}
}

func TestAdded(t *testing.T) {
	old := write(t, map[string]string{"p/p.go": "package p\ntype T struct{ Old int }\ntype Moved struct{ A int }"})
	now := write(t, map[string]string{
		"p/p.go": `package p
import ("io"; "example.org/m/p/internal/in")
type T struct{ Old, Field, private int; *base }
type base struct{ Promoted int }
func (base) Inherited() {}
func (*T) Method() {}
type I interface{ Do() }
type Moved = in.Moved
type Same = T
type Reader = io.Reader
const C, c = 1, 2`,
		"p/made.go":           "// Code generated by a tool. DO NOT EDIT.\n\npackage p\ntype Made struct{ F int }",
		"p/internal/in/in.go": "package in\ntype Moved struct{ A int }\nfunc Free() {}",
		"q/q.go":              "package q\nfunc F() {}",
		"command/main.go":     "package main\nfunc main() {}\nfunc Free() {}",
	})
	want := []string{"p.C", "p.I", "p.I.Do", "p.Reader", "p.Same", "p.T.Field", "p.T.Inherited", "p.T.Method", "p.T.Promoted", "q.F"}
	if got, err := added(old, now); err != nil || !slices.Equal(got, want) {
		t.Errorf("added\n%q, %v; want\n%q", got, err, want)
	}
}

func TestList(t *testing.T) {
	for _, c := range []struct{ list, missing, finding string }{
		{"# About the file.\n\n# Why.\n# And more.\np.A\np.B\n", "", ""},
		{"# Why.\np.B\n", "p.A", ""},
		{"# Why.\np.A\n\np.B\n", "", ":4: p.B has no reason"},
		{"#\np.A\n", "p.B", ":2: p.A has no reason"},
		{"# Why.\np.A\np.B\np.A\n", "", ":4: p.A is listed twice"},
		{"# Why.\np.A\np.B\np.Gone\n", "", ":4: p.Gone is listed twice, is released or does not exist"},
	} {
		missing, findings := checkList(c.list, []string{"p.A", "p.B"})
		if got := strings.Join(findings, "\n"); strings.Join(missing, " ") != c.missing || !strings.Contains(got, c.finding) || (got == "") != (c.finding == "") {
			t.Errorf("%q lacks %q, with findings %q", c.list, missing, findings)
		}
	}
}

// write makes a module of files and loads it.
func write(t *testing.T, files map[string]string) *module {
	t.Helper()
	dir := t.TempDir()
	files["go.mod"] = "module example.org/m\n\ngo 1.26\n"
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	m, err := load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

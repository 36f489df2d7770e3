package cause

import (
	"fmt"
	"go/ast"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestNoLiterals(t *testing.T) {
	for _, mistake := range literals(readUsage(t, os.DirFS("../../../.."))) {
		t.Error(mistake)
	}
}

// literals lists the decisions outside this package that depend on the spelling of a check, a place or an argument.
func literals(u *usage) (out []string) {
	for _, a := range u.read {
		if path.Dir(a.at.Filename) != ownDir {
			out = append(out, fmt.Sprintf("%v reads the argument %q by its name: use or add a method in arguments.go", a.at, a.name))
		}
	}
	for _, file := range u.files {
		for n := range ast.Preorder(file) {
			operands := comparedBy(n)
			if slices.ContainsFunc(operands, isCheckOrPlace) && slices.ContainsFunc(operands, hasLiteral) {
				out = append(out, fmt.Sprintf("%v compares a check or a place with a literal: use HasCheck or ParsePlace", u.fset.Position(n.Pos())))
			}
		}
	}
	return out
}

// comparedBy returns the operands of a comparison, a switch, or a function of the packages strings and slices.
func comparedBy(n ast.Node) (operands []ast.Expr) {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		if op := n.Op.String(); op == "==" || op == "!=" {
			return []ast.Expr{n.X, n.Y}
		}
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			operands = append(operands, clause.(*ast.CaseClause).List...)
		}
		return append(operands, n.Tag)
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.SelectorExpr); ok && (lastName(f.X) == "strings" || lastName(f.X) == "slices") {
			return n.Args
		}
	}
	return nil
}

func isCheckOrPlace(e ast.Expr) bool {
	if call, ok := e.(*ast.CallExpr); ok {
		e = call.Fun
	}
	return slices.Contains([]string{"Check", "GetCheck", "CheckOf", "Place", "GetPlace", "place"}, lastName(e))
}

// hasLiteral reports whether e is a string other than "", or a list with one.
func hasLiteral(e ast.Expr) bool {
	if list, ok := e.(*ast.CompositeLit); ok {
		return slices.ContainsFunc(list.Elts, hasLiteral)
	}
	text, _ := stringLiteral(e)
	return text != ""
}

func TestLiteralsAreFound(t *testing.T) {
	for code, want := range map[string]int{
		`_ = f.Check == "names"`:                              1,
		`_ = "path" != s.GetCheck()`:                          1,
		`_ = cause.CheckOf(f) == "names"`:                     1,
		`_ = strings.HasPrefix(f.Check, "container_")`:        1,
		`_ = slices.Contains([]string{"a", "b"}, f.Check)`:    1,
		`switch f.Check { case "names": }`:                    1,
		`_, _, _ = strings.Cut(place, " ")`:                   1,
		`_ = f.Arguments["rule"]`:                             1,
		`_ = f.Place == "" || f.Check == g.Check`:             0,
		`_ = cause.HasCheck(f, cause.CheckNames) || a == "b"`: 0,
	} {
		source := `package rules; import "m/cmd/internal/diagnosis/cause"; func f() { ` + code + ` }`
		got := literals(readUsage(t, fstest.MapFS{"cmd/rules/rule.go": {Data: []byte(source)}}))
		if len(got) != want {
			t.Errorf("%s: got %q, want %d", code, strings.Join(got, "\n"), want)
		}
	}
}

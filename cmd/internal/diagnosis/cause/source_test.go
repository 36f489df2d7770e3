package cause

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"testing"
)

const ownDir = "cmd/internal/diagnosis/cause"

// argument is a place in the source that sets or reads an argument.
type argument struct {
	name string
	id   ID // "" = the same expression does not name the cause
	at   token.Position
}

// usage is what the product code does with arguments. It comes from the syntax alone, because type checking would compile the module.
type usage struct {
	set, read []argument

	fset    *token.FileSet
	files   []*ast.File
	ids     map[string]ID   // by the names of their constants
	types   map[string]bool // the names of Args and its aliases
	holders map[string]bool // "folder.name" of the variables and fields of that type
	makers  map[string]bool // the names of the functions that return it
}

// readUsage reads the packages of a module that import this one.
func readUsage(t *testing.T, module fs.FS) *usage {
	u := &usage{
		fset: token.NewFileSet(), ids: map[string]ID{},
		types: map[string]bool{"Args": true}, holders: map[string]bool{}, makers: map[string]bool{},
	}
	u.files = u.parse(t, module)
	for _, pass := range []func(ast.Node){u.findDeclarations, u.findMakers, u.findHolders} {
		for _, file := range u.files {
			for n := range ast.Preorder(file) {
				pass(n)
			}
		}
	}
	for _, file := range u.files {
		ast.PreorderStack(file, nil, u.findArguments)
	}
	return u
}

func (u *usage) parse(t *testing.T, module fs.FS) (files []*ast.File) {
	texts, users := map[string][]byte{}, map[string]bool{ownDir: true}
	var names []string
	collect := func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go") {
			return err
		}
		names = append(names, name)
		texts[name], err = fs.ReadFile(module, name)
		if bytes.Contains(texts[name], []byte(ownDir+`"`)) {
			users[path.Dir(name)] = true
		}
		return err
	}
	if err := fs.WalkDir(module, "cmd", collect); err != nil { // Go allows no other importers
		t.Fatal(err)
	}
	for _, name := range names {
		if !users[path.Dir(name)] {
			continue
		}
		file, err := parser.ParseFile(u.fset, name, texts[name], parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return files
}

// lastName returns the name of a variable, field, type or function without what qualifies it.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

func stringLiteral(e ast.Expr) (string, bool) {
	literal, ok := e.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return "", false
	}
	text, err := strconv.Unquote(literal.Value)
	return text, err == nil
}

func (u *usage) holderKey(e ast.Expr) string {
	return path.Dir(u.fset.Position(e.Pos()).Filename) + "." + lastName(e)
}

// findDeclarations records the constants of IDs, and the aliases of Args.
func (u *usage) findDeclarations(n ast.Node) {
	switch n := n.(type) {
	case *ast.TypeSpec:
		if lastName(n.Type) == "Args" {
			u.types[n.Name.Name] = true
		}
	case *ast.ValueSpec:
		if lastName(n.Type) != "ID" || len(n.Values) != 1 {
			return
		}
		if id, ok := stringLiteral(n.Values[0]); ok {
			u.ids[n.Names[0].Name] = ID(id)
		}
	}
}

func (u *usage) findMakers(n ast.Node) {
	f, ok := n.(*ast.FuncDecl)
	if !ok || f.Type.Results == nil {
		return
	}
	for _, result := range f.Type.Results.List {
		if u.types[lastName(result.Type)] {
			u.makers[f.Name.Name] = true
		}
	}
}

func (u *usage) findHolders(n ast.Node) {
	declare := func(names []*ast.Ident, kind ast.Expr) {
		for _, name := range names {
			if u.types[lastName(kind)] {
				u.holders[u.holderKey(name)] = true
			}
		}
	}
	switch n := n.(type) {
	case *ast.Field:
		declare(n.Names, n.Type)
	case *ast.ValueSpec:
		declare(n.Names, n.Type)
	case *ast.AssignStmt:
		for i, left := range n.Lhs {
			if u.makesArgs(n.Rhs[min(i, len(n.Rhs)-1)]) {
				u.holders[u.holderKey(left)] = true
			}
		}
	}
}

func (u *usage) makesArgs(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.CompositeLit:
		return u.types[lastName(e.Type)]
	case *ast.CallExpr:
		return u.makers[lastName(e.Fun)]
	}
	return false
}

// findArguments records the keys of literals and of index expressions.
func (u *usage) findArguments(n ast.Node, parents []ast.Node) bool {
	add := func(list *[]argument, key ast.Expr, id ID) {
		if name, ok := stringLiteral(key); ok {
			*list = append(*list, argument{name, id, u.fset.Position(key.Pos())})
		}
	}
	switch n := n.(type) {
	case *ast.CompositeLit:
		if !u.makesArgs(n) {
			break
		}
		for _, element := range n.Elts {
			add(&u.set, element.(*ast.KeyValueExpr).Key, u.causeOf(parents[len(parents)-1]))
		}
	case *ast.IndexExpr:
		ofReport := lastName(n.X) == "Args" || lastName(n.X) == "Arguments"
		if !ofReport && !u.holders[u.holderKey(n.X)] {
			break
		}
		if isAssigned(n, parents[len(parents)-1]) {
			add(&u.set, n.Index, "")
		} else {
			add(&u.read, n.Index, "")
		}
	}
	return true
}

func isAssigned(e ast.Expr, parent ast.Node) bool {
	assignment, ok := parent.(*ast.AssignStmt)
	return ok && e.Pos() < assignment.TokPos
}

// causeOf returns the ID in calls such as cause.X.With(args), cause.X.With(a).With(args) and f(cause.X, args).
func (u *usage) causeOf(n ast.Node) ID {
	switch n := n.(type) {
	case *ast.SelectorExpr:
		if lastName(n.X) == "cause" {
			return u.ids[n.Sel.Name]
		}
		if n.Sel.Name == "With" {
			return u.causeOf(n.X)
		}
	case *ast.CallExpr:
		for _, e := range append([]ast.Expr{n.Fun}, n.Args...) {
			if id := u.causeOf(e); id != "" {
				return id
			}
		}
	}
	return ""
}

package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
)

// checkSequential fails if the race detector could find something in a package's own code or tests.
func checkSequential(dir string) error {
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return err
	}
	fset := token.NewFileSet()
	for _, name := range names {
		f, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(f) {
			if needsRaceDetector(node) {
				return fmt.Errorf("%v: this needs the race detector; remove //test:norace from above the package clause of the tests",
					fset.Position(node.Pos()))
			}
		}
	}
	return nil
}

func needsRaceDetector(node ast.Node) bool {
	switch n := node.(type) {
	case *ast.GoStmt:
		return true
	case *ast.SelectorExpr:
		return slices.Contains([]string{"Go", "Parallel", "AfterFunc"}, n.Sel.Name)
	case *ast.ImportSpec: // the detector also checks conversions of pointers
		return n.Path.Value == `"unsafe"`
	}
	return false
}

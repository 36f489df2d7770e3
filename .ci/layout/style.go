package main

import (
	"go/ast"
	"go/token"
	"strings"
	"unicode/utf8"
)

// maxColumns is the width of a line, in which a tab counts as four columns.
const maxColumns = 140

// checkStyle finds the forms of compressed code that a parser can see. Tests are exempt, because a row of a table is best kept whole.
func (t *tree) checkStyle(s *source) {
	if s.test || s.generated {
		return
	}
	for i, line := range strings.Split(s.text, "\n") {
		columns := utf8.RuneCountInString(line) + 3*strings.Count(line, "\t")
		if columns > maxColumns {
			t.report(s, i+1, "the line has %d columns, more than %d; break it, or name a part of it", columns, maxColumns)
		}
	}
	ast.Inspect(s.ast, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.IfStmt:
			t.checkHeader(s, n.Init)
		case *ast.SwitchStmt:
			t.checkHeader(s, n.Init)
		case *ast.MapType:
			if key, ok := n.Key.(*ast.Ident); ok && key.Name == "bool" {
				t.report(s, s.line(n), "a map keyed by bool hides a choice; use an if statement, or two named values")
			}
		}
		return true
	})
}

// checkHeader allows only a declaration before the condition of an if or switch statement.
func (t *tree) checkHeader(s *source, statement ast.Stmt) {
	if statement == nil {
		return
	}
	if assignment, ok := statement.(*ast.AssignStmt); ok && assignment.Tok == token.DEFINE {
		return
	}
	t.report(s, s.line(statement), "the header has a side effect; move that statement to a line of its own")
}

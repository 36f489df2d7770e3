package main

import (
	"go/ast"
	"path"
	"slices"
	"strings"
)

// checkKernel finds product code that does the work of internal/kernel itself. Frozen packages and deprecated files are exempt, because
// they stay as released. So are tests and test kits, which should check internal/kernel by independent means.
func (t *tree) checkKernel(s *source) {
	forTests := s.test || isTestKit(s.dir) || under(s.dir, ".ci")
	released := frozen[s.dir] != "" || strings.HasPrefix(path.Base(s.path), "deprecated")
	if forTests || released || under(s.dir, kernelDir) {
		return
	}
	ast.Inspect(s.ast, func(n ast.Node) bool {
		if what, owner := kernelAccess(s, n); what != "" {
			t.report(s, s.line(n), "it %s itself; use %s/%s", what, kernelDir, owner)
		}
		return true
	})
	if ownDumps[s.path] == "" {
		t.checkDumps(s)
	}
}

// kernelAccess returns what a node does and the package that owns that, or "".
func kernelAccess(s *source, n ast.Node) (what, owner string) {
	switch {
	case queriesRoute(s, n):
		return "queries a route", "route"
	case subscribes(s, n):
		return "subscribes to netlink", "rtnl"
	case namesSysctlFile(n):
		return "opens a sysctl", "sysctl"
	case switchesNetwork(s, n):
		return "changes a thread's network namespace", "osthread"
	}
	return "", ""
}

// selected splits a selector. from is the last element of the import path, or "" for a method or a field.
func (s *source) selected(n ast.Node) (from, name string) {
	selector, ok := n.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	if x, ok := selector.X.(*ast.Ident); ok {
		if k := slices.IndexFunc(s.imports, func(i imported) bool { return i.name == x.Name }); k >= 0 {
			from = path.Base(s.imports[k].path)
		}
	}
	return from, selector.Sel.Name
}

// mentions reports whether an identifier occurs within a node.
func mentions(n ast.Node, name string) bool {
	for inner := range ast.Preorder(n) {
		if id, ok := inner.(*ast.Ident); ok && id.Name == name {
			return true
		}
	}
	return false
}

func queriesRoute(s *source, n ast.Node) bool {
	_, name := s.selected(n)
	return name == "RTM_GETROUTE" || strings.HasPrefix(name, "RouteGet")
}

func subscribes(s *source, n ast.Node) bool {
	switch n := n.(type) {
	case *ast.CompositeLit:
		from, name := s.selected(n.Type)
		return (name == "SockaddrNetlink" || from == "netlink") && mentions(n, "Groups")
	case *ast.CallExpr:
		from, name := s.selected(n.Fun)
		hasGroups := len(n.Args) > 1 // without any, nl.Subscribe only opens a socket
		return (from == "netlink" || from == "nl" && hasGroups) && strings.Contains(name, "Subscribe")
	}
	_, name := s.selected(n)
	return name == "NETLINK_ADD_MEMBERSHIP"
}

func namesSysctlFile(n ast.Node) bool {
	literal, ok := n.(*ast.BasicLit)
	return ok && under(strings.Trim(literal.Value, "\"`"), "/proc/sys")
}

func switchesNetwork(s *source, n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return false
	}
	from, name := s.selected(call.Fun)
	switch name {
	case "Set", "New", "NewNamed":
		return from == "netns"
	case "Unshare":
		return mentions(call, "CLONE_NEWNET")
	case "Setns": // the type 0 accepts a network namespace too
		return !mentions(call, "CLONE_NEWNS") && !mentions(call, "CLONE_NEWUTS")
	}
	return false
}

// checkDumps finds netlink dumps that are not repeated. A dump may be within the arguments of package nldump, or in a function that is.
func (t *tree) checkDumps(s *source) {
	ast.Inspect(s.ast, func(n ast.Node) bool {
		if f, ok := n.(*ast.FuncDecl); ok {
			return f.Recv != nil || !hasDump(s, f) || !t.isRetried(s.dir, f.Name.Name)
		}
		if isDump(s, n) {
			t.report(s, s.line(n), "a concurrent change can interrupt this dump; use %s/nldump", kernelDir)
		}
		return !isRetry(s, n)
	})
}

func isDump(s *source, n ast.Node) bool {
	from, name := s.selected(n)
	return slices.Contains(dumpNames, name) || from == "netlink" && name == "Dump"
}

func hasDump(s *source, f *ast.FuncDecl) bool {
	for n := range ast.Preorder(f) {
		if isDump(s, n) {
			return true
		}
	}
	return false
}

func isRetry(s *source, n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return false
	}
	from, name := s.selected(call.Fun)
	return from == "nldump" && (name == "Retry" || name == "BestEffort")
}

// isRetried reports whether the package in dir passes one of its functions to nldump.
func (t *tree) isRetried(dir, function string) bool {
	for _, s := range t.productFiles(dir) {
		for n := range ast.Preorder(s.ast) {
			if isRetry(s, n) && mentions(n, function) {
				return true
			}
		}
	}
	return false
}

package main

import (
	"bufio"
	"bytes"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// module holds the packages of one version of the module.
type module struct {
	dir      string
	path     string // of the module
	files    *token.FileSet
	paths    []string // of the packages that a program can import, in order
	importer types.Importer
}

// load loads the type information of the module in dir.
func load(dir string) (*module, error) {
	list, err := output(dir, "go", "list", "-export", "-deps", "-trimpath", "-buildvcs=false",
		"-f", "{{.ImportPath}}\t{{.Export}}\t{{if and .Module .Module.Main (ne .Name \"main\")}}{{.Module.Path}}{{end}}", "./...")
	if err != nil {
		return nil, err
	}
	m := &module{dir: dir, files: token.NewFileSet()}
	exports := map[string]string{}
	for s := bufio.NewScanner(bytes.NewReader(list)); s.Scan(); {
		f := strings.Split(s.Text(), "\t")
		exports[f[0]] = f[1]
		if f[2] != "" && !slices.Contains(strings.Split(f[0], "/"), "internal") {
			m.path, m.paths = f[2], append(m.paths, f[0])
		}
	}
	m.importer = importer.ForCompiler(m.files, "gc", func(path string) (io.ReadCloser, error) {
		file, ok := exports[path]
		if !ok {
			return nil, fmt.Errorf("the module does not use package %s", path)
		}
		return os.Open(file)
	})
	return m, nil
}

// generated reports whether o is declared in a generated file.
func (m *module) generated(o types.Object) bool {
	name := strings.TrimPrefix(m.files.Position(o.Pos()).Filename, m.path) // as -trimpath writes it
	f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(m.dir, name), nil, parser.PackageClauseOnly|parser.ParseComments)
	return err == nil && ast.IsGenerated(f)
}

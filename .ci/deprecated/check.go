package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// listedPackage is a package as `go list` describes it.
type listedPackage struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Export     string // the file with the compiled package
	Module     struct{ Main bool }
}

// list compiles a program's packages, and returns each after those that it imports.
func list(dir, program string) ([]listedPackage, error) {
	cmd := exec.Command("go", "list", "-deps", "-export", "-json=ImportPath,Dir,GoFiles,Export,Module", program)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list the packages of %s: %w", program, err)
	}
	var packages []listedPackage
	decoder := json.NewDecoder(bytes.NewReader(out))
	for decoder.More() {
		var p listedPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, fmt.Errorf("read the output of go list: %w", err)
		}
		packages = append(packages, p)
	}
	return packages, nil
}

// imports supplies this module's packages without their deprecated files, and all others as compiled.
type imports struct {
	own      map[string]*types.Package
	compiled types.Importer
}

func (i imports) Import(path string) (*types.Package, error) {
	if p := i.own[path]; p != nil {
		return p, nil
	}
	return i.compiled.Import(path)
}

// check returns the type errors that a program has without the deprecated files of the module in dir.
func check(dir, program string) ([]string, error) {
	packages, err := list(dir, program)
	if err != nil {
		return nil, err
	}
	fset := token.NewFileSet()
	exports := map[string]string{}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	known := imports{own: map[string]*types.Package{}, compiled: importer.ForCompiler(fset, "gc", openExport)}

	var findings []string
	config := types.Config{Importer: known, Error: func(err error) { findings = append(findings, err.Error()) }}
	for _, p := range packages {
		if !p.Module.Main {
			exports[p.ImportPath] = p.Export
			continue
		}
		files, err := parseLiveFiles(fset, p)
		if err != nil {
			return nil, err
		}
		known.own[p.ImportPath], _ = config.Check(p.ImportPath, fset, files, nil) // config.Error gets the errors
	}
	return findings, nil
}

// parseLiveFiles parses the files of a package, except the deprecated ones.
func parseLiveFiles(fset *token.FileSet, p listedPackage) ([]*ast.File, error) {
	var files []*ast.File
	for _, name := range p.GoFiles {
		if strings.HasPrefix(name, "deprecated") {
			continue
		}
		file, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}

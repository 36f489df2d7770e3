package main

import (
	"bufio"
	"bytes"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"slices"
	"strings"
)

// module holds the packages of one version of the module.
type module struct {
	paths    []string // of the packages that a program can import, in order
	importer types.Importer
}

// load compiles the module in dir as far as its packages' types.
func load(dir string) (*module, error) {
	list, err := output(dir, "go", "list", "-export", "-deps", "-trimpath", "-buildvcs=false",
		"-f", "{{.ImportPath}}\t{{.Export}}\t{{and .Module .Module.Main (ne .Name \"main\")}}", "./...")
	if err != nil {
		return nil, err
	}
	m := &module{}
	exports := map[string]string{}
	for s := bufio.NewScanner(bytes.NewReader(list)); s.Scan(); {
		f := strings.Split(s.Text(), "\t")
		exports[f[0]] = f[1]
		if f[2] == "true" && !slices.Contains(strings.Split(f[0], "/"), "internal") {
			m.paths = append(m.paths, f[0])
		}
	}
	m.importer = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		file, ok := exports[path]
		if !ok {
			return nil, fmt.Errorf("the module does not use package %s", path)
		}
		return os.Open(file)
	})
	return m, nil
}

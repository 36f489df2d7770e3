package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
)

// uninstrumented keeps the race detector out of hashicorp/raft. When a server's address changes, v1.8.0 reads the server's ID
// without its lock (updateLastAppended). The ID does not change, so the race is harmless, but it would fail tests at random.
const uninstrumented = "-gcflags=github.com/hashicorp/raft=-race=false"

// builder runs the go command.
type builder struct {
	tags       []string
	out        io.Writer
	background bool // it gives way to running tests
}

// command has the settings of `make build`, so that tests and programs use the same entries of the build cache.
func (b builder) command(ctx context.Context, race bool, verb string, args ...string) *exec.Cmd {
	flags, cgo := []string{verb, "-trimpath", "-tags=" + strings.Join(b.tags, ",")}, "CGO_ENABLED=0"
	if race {
		flags, cgo = append(flags, "-race", uninstrumented), "CGO_ENABLED=1"
	}
	cmd := exec.CommandContext(ctx, "go", append(flags, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), cgo, "GOGC=400"), b.out // the compiler is faster with fewer collections
	if b.background {
		inBackground(cmd)
	}
	return cmd
}

// packages returns the packages that match the patterns.
func (b builder) packages(ctx context.Context, patterns []string) ([]*pkg, error) {
	const format = "{{.ImportPath}}\t{{.Dir}}\t{{.Module.Path}}"
	list, err := b.command(ctx, false, "list", append([]string{"-find", "-f", format}, patterns...)...).Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	var pkgs []*pkg
	for line := range strings.Lines(string(list)) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		p := &pkg{name: strings.TrimPrefix(f[0], f[2]+"/"), path: f[0], dir: f[1]}
		p.tests, err = readTests(p.dir)
		if err != nil {
			return nil, err
		}
		pkgs = append(pkgs, p)
	}
	return pkgs, nil
}

// build links the suites below dir. go test names a binary after the last element of its package, so suites that share it get
// different folders. After an error, the suites that could be built have their binary.
func (b builder) build(ctx context.Context, suites []*suite, dir string) error {
	type batch struct {
		race bool
		nth  int
	}
	var order []batch
	batches, seen := map[batch][]string{}, map[string]int{}
	for _, s := range suites {
		name := fmt.Sprint(s.race, path.Base(s.path))
		at := batch{s.race, seen[name]}
		seen[name]++
		if batches[at] == nil {
			order = append(order, at)
		}
		batches[at] = append(batches[at], s.path)
		s.binary = filepath.Join(dir, fmt.Sprint(at.race, "-", at.nth), path.Base(s.path)+".test")
	}
	var errs []error
	for _, at := range order {
		// make lint vets all code. Linking is faster without symbols, and stack traces do not need them.
		args := []string{"-c", "-vet=off", "-ldflags=-s", "-o", filepath.Join(dir, fmt.Sprint(at.race, "-", at.nth)) + "/"}
		if err := b.command(ctx, at.race, "test", append(args, batches[at]...)...).Run(); err != nil {
			errs = append(errs, fmt.Errorf("build the tests: %w", err))
		}
	}
	for _, s := range suites {
		if _, err := os.Stat(s.binary); err != nil {
			errs = append(errs, fmt.Errorf("%v was not built", s))
			s.binary = ""
		}
	}
	return errors.Join(errs...)
}

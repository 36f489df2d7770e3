package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// uninstrumented keeps the race detector out of hashicorp/raft. When a server's address changes, v1.8.0 reads the server's ID
// without its lock (updateLastAppended). The ID does not change, so the race is harmless, but it would fail tests at random.
const uninstrumented = "-gcflags=github.com/hashicorp/raft=-race=false"

var errNoTests = errors.New("it has no tests; correct its packages or patterns")

// pass selects tests and says how they are built.
type pass struct {
	text      string
	race      bool
	run, skip *regexp.Regexp // nil if not given
	patterns  []string
}

// suite is the test binary of a package.
type suite struct {
	name   string // as it is printed
	pkg    string // import path
	dir    string
	binary string
}

// job is one top-level test, fuzz target or example.
type job struct {
	*suite
	test string
}

func parsePasses(args []string) ([]pass, error) {
	if len(args) == 0 {
		return nil, errors.New("nothing to do; give each pass as one argument")
	}
	var passes []pass
	for _, text := range args {
		p := pass{text: text}
		flags := flag.NewFlagSet("pass", flag.ContinueOnError)
		flags.SetOutput(io.Discard)
		flags.BoolVar(&p.race, "race", false, "")
		flags.Func("run", "", pattern(&p.run))
		flags.Func("skip", "", pattern(&p.skip))
		if err := flags.Parse(strings.Fields(text)); err != nil {
			return nil, fmt.Errorf("pass %q: %w", text, err)
		}
		p.patterns = flags.Args()
		passes = append(passes, p)
	}
	return passes, nil
}

// pattern parses the value of a flag into re.
func pattern(re **regexp.Regexp) func(string) error {
	return func(s string) (err error) {
		*re, err = regexp.Compile(s)
		return err
	}
}

// jobs builds the test binaries of the pass below dir and lists their tests. With an error it still returns the tests of the
// packages that could be built.
func (p pass) jobs(ctx context.Context, dir string, out io.Writer) ([]job, error) {
	suites, err := p.suites(ctx, dir, out)
	if err != nil {
		return nil, err
	}
	errs := []error{p.build(ctx, suites, out)}
	var jobs []job
	for _, s := range suites {
		cmd := exec.CommandContext(ctx, s.binary, "-test.list", "^(Test|Fuzz|Example)")
		cmd.Dir, cmd.Env, cmd.Stderr = s.dir, testEnv(dir), out
		names, err := cmd.Output()
		if err != nil {
			errs = append(errs, fmt.Errorf("list the tests of %s: %w", s.name, err))
		}
		for name := range strings.FieldsSeq(string(names)) {
			if (p.run == nil || p.run.MatchString(name)) && (p.skip == nil || !p.skip.MatchString(name)) {
				jobs = append(jobs, job{s, name})
			}
		}
	}
	return jobs, errors.Join(errs...)
}

// suites lists the packages that have tests. go test names a binary after the last element of its package, so packages that share
// it get different folders below dir.
func (p pass) suites(ctx context.Context, dir string, out io.Writer) ([]*suite, error) {
	const format = "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}\t{{.Dir}}\t{{.Module.Path}}{{end}}"
	list, err := p.goCommand(ctx, out, "list", append([]string{"-f", format}, p.patterns...)).Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	if dir, err = os.MkdirTemp(dir, "pass-"); err != nil {
		return nil, err
	}
	var suites []*suite
	seen := map[string]int{}
	for line := range strings.Lines(string(list)) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		base := path.Base(f[0])
		s := &suite{name: strings.TrimPrefix(f[0], f[2]+"/"), pkg: f[0], dir: f[1]}
		s.binary = filepath.Join(dir, strconv.Itoa(seen[base]), base+".test")
		if p.race {
			s.name += " (race)"
		}
		seen[base]++
		suites = append(suites, s)
	}
	return suites, nil
}

// build links the suites.
func (p pass) build(ctx context.Context, suites []*suite, out io.Writer) error {
	byFolder := map[string][]string{}
	for _, s := range suites {
		folder := filepath.Dir(s.binary) + "/"
		byFolder[folder] = append(byFolder[folder], s.pkg)
	}
	var errs []error
	for folder, pkgs := range byFolder {
		// make lint vets all code. Linking is faster without symbols, and stack traces do not need them.
		args := append([]string{"-c", "-vet=off", "-ldflags=-s", "-o", folder}, pkgs...)
		if err := p.goCommand(ctx, out, "test", args).Run(); err != nil {
			errs = append(errs, fmt.Errorf("build the tests: %w", err))
		}
	}
	return errors.Join(errs...)
}

// goCommand has the settings of `make build`, so that tests and programs use the same entries of the build cache.
func (p pass) goCommand(ctx context.Context, out io.Writer, verb string, args []string) *exec.Cmd {
	flags, cgo := []string{verb, "-trimpath"}, "CGO_ENABLED=0"
	if p.race {
		flags, cgo = append(flags, "-race", uninstrumented), "CGO_ENABLED=1"
	}
	cmd := exec.CommandContext(ctx, "go", append(flags, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), cgo, "GOGC=400"), out // the compiler is faster with fewer collections
	return cmd
}

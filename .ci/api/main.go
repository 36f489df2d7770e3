package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// releases are the commits whose exported names are promised, oldest first.
var releases = []string{"0dd08cc", "e12dd05"}

func main() {
	findings, err := check(".")
	if err != nil {
		fmt.Fprintf(os.Stderr, "api: %v\n", err)
		os.Exit(2)
	}
	for _, f := range findings {
		fmt.Println(f)
	}
	if len(findings) > 0 {
		fmt.Fprintln(os.Stderr, "api: programs written for these releases may no longer compile; .ci/api/doc.go says what may change")
		os.Exit(1)
	}
}

// check compares the module in dir with each release. A finding begins with its release.
func check(dir string) ([]string, error) {
	now, err := load(dir)
	if err != nil {
		return nil, err
	}
	var all []string
	for _, release := range releases {
		findings, err := compareRelease(dir, release, now)
		if err != nil {
			return nil, err
		}
		for _, f := range findings {
			all = append(all, release+": "+f)
		}
	}
	return all, nil
}

// compareRelease compares a commit of the repository in dir with now.
func compareRelease(dir, release string, now *module) ([]string, error) {
	temp, err := os.MkdirTemp("", "overlayd-api-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(temp)
	if err := extract(dir, release, temp); err != nil {
		return nil, fmt.Errorf("read release %s from the git history: %w; `git fetch --unshallow` completes a shallow clone", release, err)
	}
	old, err := load(temp)
	if err != nil {
		return nil, fmt.Errorf("load release %s: %w", release, err)
	}
	return compare(old, now)
}

// extract writes the files of a commit of the repository in dir to the folder to.
func extract(dir, commit, to string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	archive := filepath.Join(to, "released.tar")
	// CI may run as root on another user's checkout, which git reads only if it is named safe.
	if _, err := output("", "git", "-c", "safe.directory="+dir, "-C", dir, "archive", "-o", archive, commit); err != nil {
		return err
	}
	_, err = output("", "tar", "-x", "-f", archive, "-C", to)
	return err
}

// output runs a command in dir and returns what it prints. The error holds what it complains about.
func output(dir, name string, args ...string) ([]byte, error) {
	c := exec.Command(name, args...)
	c.Dir = dir
	c.Env = append(os.Environ(), "GOOS=linux", "CGO_ENABLED=0") // as `make build` does
	out, err := c.Output()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		err = fmt.Errorf("%w: %s", err, exit.Stderr)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return out, nil
}

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// releases are the commits whose exported names are promised: 0.1.0 to 0.6.0.
var releases = []string{"0dd08cc", "e12dd05", "be8732c", "0c876eca", "32a7ac08", "9778c8dd"}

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
		fmt.Fprintln(os.Stderr, "api: the exported names are not as promised; .ci/api/doc.go says what may change")
		os.Exit(1)
	}
}

// check compares the module in dir with each release, and with listFile. A finding about a release begins with it.
func check(dir string) (all []string, err error) {
	now, err := load(dir)
	if err != nil {
		return nil, err
	}
	var old *module
	for _, release := range releases {
		old, err = loadRelease(dir, release)
		if err != nil {
			return nil, err
		}
		findings, err := compare(old, now)
		if err != nil {
			return nil, err
		}
		for _, f := range findings {
			all = append(all, release+": "+f)
		}
	}
	names, err := added(old, now)
	if err != nil {
		return nil, err
	}
	list, err := os.ReadFile(filepath.Join(dir, listFile))
	missing, findings := checkList(string(list), names)
	if len(missing) > 0 {
		findings = append(findings,
			"These names are new. Unexport them, move them under internal, or add them to "+listFile+" below a line `# why`:")
	}
	return slices.Concat(all, findings, missing), err
}

// loadRelease loads a commit of the repository in dir. Its types stay in the build cache, and its files are removed.
func loadRelease(dir, release string) (*module, error) {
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
	return old, nil
}

// extract writes the files of a commit of the repository in dir to the folder to.
func extract(dir, commit, to string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	archive := filepath.Join(to, "released.tar")
	// CI may run as root on another user's checkout, which git reads only if it is listed in safe.directory.
	if _, err := output("", "git", "-c", "safe.directory="+dir, "-C", dir, "archive", "-o", archive, commit); err != nil {
		return err
	}
	_, err = output("", "tar", "-x", "-f", archive, "-C", to)
	return err
}

// output runs a command in dir and returns its standard output. The error includes its standard error.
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

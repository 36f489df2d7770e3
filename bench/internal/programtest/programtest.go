package programtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

const programs = "github.com/overlayd/overlayd/cmd/"

var (
	mu  sync.Mutex
	own string // the folder of this process, if it has made one
)

// Path returns the path of a program in cmd, such as overlayd. All these programs are in one folder.
func Path(name string) (string, error) {
	return Once(name, func(path string) error { return Build("", path, programs+name) })
}

// Racy returns the path of a program in cmd that is built with the race detector. The flags are those of .ci/runner, which has
// the reason for them.
func Racy(name string) (string, error) {
	return Once(name+"-race", func(path string) error {
		return build(append(Env(), "CGO_ENABLED=1"), "", path, "-race", "-gcflags=github.com/hashicorp/raft=-race=false", programs+name)
	})
}

// Env returns the environment for Go commands. It has the settings of `make build`, so that both use the same entries of
// the build cache. GOGC makes the compiler faster.
func Env() []string {
	return append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-trimpath "+os.Getenv("GOFLAGS"), "GOGC=400")
}

// Build runs go build in dir.
func Build(dir, to string, args ...string) error { return build(Env(), dir, to, args...) }

func build(env []string, dir, to string, args ...string) error {
	cmd := exec.Command("go", append([]string{"build", "-ldflags=-s", "-o", to}, args...)...)
	cmd.Dir, cmd.Env = dir, env
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w\n%s", cmd.Args, err, out)
	}
	return nil
}

// Once returns the path of a file or folder that tests share. The first test that asks for it calls create.
func Once(name string, create func(path string) error) (string, error) {
	dir, err := folder()
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, name)
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return "", fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	if info, err := lock.Stat(); err != nil || info.Size() > 0 {
		return path, err
	}
	if err := os.RemoveAll(path); err != nil { // left by a failed attempt
		return "", err
	}
	if err := create(path); err != nil {
		return "", err
	}
	_, err = lock.WriteString("done")
	return path, err
}

func folder() (dir string, err error) {
	if shared := os.Getenv("OVERLAYD_TEST_SHARED"); shared != "" {
		return shared, nil
	}
	mu.Lock()
	defer mu.Unlock()
	if own == "" {
		own, err = os.MkdirTemp("", "overlayd-test-")
	}
	return own, err
}

// Remove removes the folder that this process has made.
func Remove() {
	mu.Lock()
	defer mu.Unlock()
	os.RemoveAll(own)
}

// AddTools puts the programs on the PATH that `make deps` installs from conda-forge.
func AddTools() { os.Setenv("PATH", "/usr/local/lib/overlayd-test/bin:"+os.Getenv("PATH")) }

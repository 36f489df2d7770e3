//go:build e2e

package swarm

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/hosttest"
	"github.com/overlayd/overlayd/bench/internal/programtest"
)

func TestMain(m *testing.M) {
	if flag.Parse(); hosttest.Enter() || os.Geteuid() != 0 || flag.Lookup("test.list").Value.String() != "" {
		m.Run()
	} else if err := isolated(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// isolated builds the programs, and runs the tests in new namespaces.
func isolated() (err error) {
	defer programtest.Remove()
	var path string
	for _, name := range []string{"overlayd", "overlayctl", "overlayd-swarm"} {
		if path, err = programtest.Path(name); err != nil {
			return err
		}
	}
	return hosttest.Isolate("PATH="+filepath.Dir(path)+":"+os.Getenv("PATH"), "DOCKER_HOST=unix:///run/docker.sock", "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1")
}

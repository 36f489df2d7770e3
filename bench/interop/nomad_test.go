//go:build e2e

package interop

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestNomad follows docs/other-runtimes.md with a real Nomad and its default folders.
func TestNomad(t *testing.T) {
	t.Setenv("PATH", os.Getenv("PATH"))
	programtest.AddTools()
	linktest.Need(t, "nomad", "busybox", "curl", "unshare")
	root(t)
	var program string
	for _, name := range []string{"overlayd", "overlayctl", "overlayd-cni"} {
		var err error
		program, err = programtest.Path(name)
		linktest.Must(t, err)
	}
	cmd := exec.CommandContext(within(t), "unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc", "bash", "testdata/nomad.sh")
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

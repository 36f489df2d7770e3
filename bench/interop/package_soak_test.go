//go:build soak

package interop

import (
	"os/exec"
	"testing"

	"github.com/overlayd/overlayd/internal/version"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestMakeRelease unpacks every file of a release, and checks its contents, version, architecture and checksum.
func TestMakeRelease(t *testing.T) {
	for _, program := range []string{"dpkg-deb", "rpm2archive"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs Debian with rpm: %v", err)
		}
	}
	dist := t.TempDir()
	linktest.Must(t, runIn("../..", "make release DIST="+dist))
	linktest.Must(t, runIn("testdata/package", "./release.sh "+dist+" "+version.Number))
}

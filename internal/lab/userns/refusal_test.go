package userns

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Only some distributions' kernels have these settings. bench/internal/course meets the refusals that every kernel can give.
func TestRefusal(t *testing.T) {
	for key, value := range map[string]string{"unprivileged_userns_clone": "0", "apparmor_restrict_unprivileged_userns": "1"} {
		dir := t.TempDir()
		os.Mkdir(filepath.Join(dir, "kernel"), 0o755)
		os.WriteFile(filepath.Join(dir, "kernel", key), []byte(value+"\n"), 0o644)
		if err := refusal(dir, unix.EACCES); !strings.Contains(err.Error(), "sysctl -w kernel."+key) {
			t.Errorf("%s: %v", key, err)
		}
		if err := refusal(dir, unix.ENOMEM); strings.Contains(err.Error(), "sysctl") {
			t.Errorf("%s is blamed for %v", key, err)
		}
	}
}

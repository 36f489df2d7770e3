package userns

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// Only some distributions' kernels have these settings. bench/internal/course meets the refusals that every kernel can give.
func TestRefusal(t *testing.T) {
	for key, value := range map[string]string{"unprivileged_userns_clone": "0", "apparmor_restrict_unprivileged_userns": "1"} {
		kernel := map[string]string{"kernel/" + key: value}
		setting := func(name string) string { return kernel[name] }
		if err := refusal(setting, unix.EACCES); !strings.Contains(err.Error(), "sysctl -w kernel."+key) {
			t.Errorf("%s: %v", key, err)
		}
		if err := refusal(setting, unix.ENOMEM); strings.Contains(err.Error(), "sysctl") {
			t.Errorf("%s is blamed for %v", key, err)
		}
	}
}

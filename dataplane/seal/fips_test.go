package seal

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// If Go refuses AES-GCM with custom nonces, the self-test fails and nothing is encrypted.
func TestCheckWithoutGCM(t *testing.T) {
	const child = "OVERLAYD_SEAL_TEST_CHECK"
	if os.Getenv(child) != "" {
		if err := Check(); err != nil {
			os.Stdout.WriteString("refused: " + err.Error() + "\n")
		}
		return
	}
	cmd := exec.Command("/proc/self/exe", "-test.run", "^TestCheckWithoutGCM$")
	cmd.Env = append(os.Environ(), child+"=1", "GODEBUG=fips140=only")
	out, err := cmd.CombinedOutput()
	if !strings.Contains(string(out), "refused: AES-256-GCM cannot be used: ") {
		t.Errorf("the self-test passed: %v, %s", err, out)
	}
}

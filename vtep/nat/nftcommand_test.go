//go:build e2e

package nat

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestRemedyWithOddNames pastes the remedy for a chain into a shell. It has to open that chain, whatever the names are.
func TestRemedyWithOddNames(t *testing.T) {
	linktest.Need(t, "nft", "bash")
	linktest.Enter(t)
	for _, name := range []string{"plain", "it's $HOME; `a` \"b\"", "a\x1b[2J\n\u202e"} {
		conn, err := nftables.New()
		linktest.Must(t, err)
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
		conn.AddChain(&nftables.Chain{
			Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
			Policy: new(nftables.ChainPolicyDrop),
		})
		linktest.Must(t, conn.Flush())
		found, err := Obstacles()
		if err != nil || len(found) != 1 {
			t.Fatalf("%q: found %q, %v", name, found, err)
		}
		_, command, _ := strings.Cut(printable.Line(found[0]), "run `")
		command, _, _ = strings.Cut(command, "`")
		if out, err := exec.Command("bash", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %q", command, err, out)
		}
		if left, err := Obstacles(); err != nil || len(left) != 0 {
			t.Fatalf("after %s: %q, %v", command, left, err)
		}
	}
}

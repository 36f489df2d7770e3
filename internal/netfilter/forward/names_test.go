//go:build e2e

package forward

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestRemedyWithOddNames pastes the remedy for a chain into a shell. It has to open that chain, whatever the names are.
func TestRemedyWithOddNames(t *testing.T) {
	linktest.Need(t, "nft", "bash", "ip")
	linktest.Enter(t)
	linktest.Must(t, exec.Command("bash", "-ec", "ip link add eth0 up type veth peer name eth1; ip addr add 192.0.2.1/24 dev eth0").Run())
	for _, name := range []string{"plain", "it's $HOME; `a` \"b\"", "a\x1b[2J\n\u202e"} {
		conn, err := nftables.New()
		linktest.Must(t, err)
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
		conn.AddChain(&nftables.Chain{
			Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
			Policy: new(nftables.ChainPolicyDrop),
		})
		linktest.Must(t, conn.Flush())
		found, err := GatewayObstacles(Gateway{Device: AnyGateway})
		if err != nil || len(found) != 1 {
			t.Fatalf("%q: found %q, %v", name, found, err)
		}
		_, command, _ := strings.Cut(printable.Line(found[0]), "run `")
		command, _, _ = strings.Cut(command, "`")
		command, _, _ = strings.Cut(command, "; sed ") // that would change this machine's saved rules
		if out, err := exec.Command("bash", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %q", command, err, out)
		}
		if left, err := GatewayObstacles(Gateway{Device: AnyGateway}); err != nil || len(left) != 0 {
			t.Fatalf("after %s: %q, %v", command, left, err)
		}
	}
}

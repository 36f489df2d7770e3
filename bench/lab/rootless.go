package lab

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/lab/userns"
)

// sharedSpace holds all labs that a user without root has brought up. It lasts as long as one of them is up.
const sharedSpace = "labs"

func openShared() (*userns.Space, error) { return userns.Open(sharedSpace, testbed.Root) }
func joinShared() (*userns.Space, error) { return userns.Join(sharedSpace) }

// rootless makes a command re-execute in the user's own namespaces, unless it runs as root or is already inside. If the
// user has none to join, the command sees root's labs.
func rootless(cmd *cobra.Command, enter func() (*userns.Space, error)) *cobra.Command {
	direct := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if os.Geteuid() == 0 || userns.Inside() || !userns.Available() {
			return direct(cmd, args)
		}
		space, err := enter()
		if errors.Is(err, userns.ErrNoSpace) {
			return direct(cmd, args)
		}
		if err != nil {
			return err
		}
		code, err := space.Run(userns.Command{Args: os.Args})
		space.Close()
		if err == nil {
			os.Exit(code)
		}
		return err
	}
	return cmd
}

package learn

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/cmd/internal/learn/scene"
)

func onCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "on HOST [COMMAND]",
		Short: "run a command on a host, or open a shell there",
		Long: "on runs a command on a host, in a container or on the router. " +
			"Without a command it opens a shell there, and exit comes back.",
		Example: "  on h2\n  on router tcpdump -ni h1 &",
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("name a host, as in `on h2`; `map` draws them")
			}
			if closed(args[0]) {
				return fmt.Errorf("you have no login on %s in this step: find out from the other hosts", args[0])
			}
			l, err := scene.OpenLab()
			if err != nil {
				return err
			}
			if sc := l.Scenario(); !slices.Contains(lesson.Places(&sc), args[0]) {
				return fmt.Errorf("there is no host %q: choose from %s", args[0], strings.Join(lesson.Places(&sc), ", "))
			}
			command := args[1:]
			if len(command) > 0 && command[0] == "--" {
				command = command[1:]
			}
			switch {
			case len(command) == 0:
				command = shell()
			case len(command) == 1 && strings.Contains(command[0], " "): // as ssh takes it
				command = []string{"bash", "-c", command[0]}
			}
			return l.Exec(args[0], command)
		},
	}
	cmd.Flags().SetInterspersed(false)
	return cmd
}

// closed reports whether the current step keeps the caller out of a place. It does not wait for the session's lock.
func closed(place string) bool {
	var s state
	return os.Getenv(scene.RoleEnv) != string(scene.Teacher) && readJSON(sessionFile, &s) == nil && slices.Contains(s.Closed, place)
}

func mapCommand() *cobra.Command {
	return sessionCommand("map", "draw the hosts and their addresses", noArgs, func(_ context.Context, s *session, _ []string) error {
		s.showPicture()
		return s.out.Err()
	})
}

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/testbed"
)

// lockFile is in the directory of the lab.
const lockFile = "daemon.lock"

// action is what a subcommand does to a host that has a daemon.
type action func(ctx context.Context, w io.Writer, lab *testbed.Lab, h *testbed.Host) error

// Command returns the command `daemon`. It releases each lab that open returns.
func Command(open func() (*testbed.Lab, error)) *cobra.Command {
	group := &cobra.Command{
		Use:   "daemon kill|start|log HOST",
		Short: "crash or start a host's overlayd, or read its log",
		Args:  cobra.ArbitraryArgs,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("give kill, start or log, and a host, such as `daemon log h1`")
		},
	}
	add := func(name, short string, open func() (*testbed.Lab, func(), error), do action) {
		group.AddCommand(&cobra.Command{
			Use:   name + " HOST",
			Short: short,
			Args: func(_ *cobra.Command, args []string) error {
				if len(args) != 1 {
					return fmt.Errorf("%s needs one host, such as `daemon %[1]s h1`", name)
				}
				return nil
			},
			RunE: func(cmd *cobra.Command, args []string) error {
				lab, release, err := open()
				if err != nil {
					return err
				}
				defer release()
				h, err := lab.Find(args[0])
				if err != nil {
					return err
				}
				if !h.RunsOverlayd() {
					return fmt.Errorf("%s has no overlayd in this scene", h.Name())
				}
				return do(cmd.Context(), cmd.OutOrStdout(), lab, h)
			},
		})
	}
	locked := func() (*testbed.Lab, func(), error) { return openLocked(open) }
	add("kill", "kill the daemon with SIGKILL, as in a crash", locked, kill)
	add("start", "start the daemon again, with the data that it had", locked, start)
	add("log", "print the daemon's log, with names in place of node IDs", func() (*testbed.Lab, func(), error) {
		lab, err := open()
		return lab, lab.Release, err
	}, printLog)
	return group
}

// openLocked opens the lab for one command at a time. A start rewrites the lab's list of processes, so two at once would lose one.
func openLocked(open func() (*testbed.Lab, error)) (_ *testbed.Lab, release func(), err error) {
	lab, err := open()
	if err != nil {
		return nil, nil, err
	}
	lock, err := os.OpenFile(filepath.Join(lab.Dir(), lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	lab.Release() // its list may be old by the time the lock is free
	if err != nil {
		return nil, nil, fmt.Errorf("lock the lab: %w", err)
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		err = fmt.Errorf("lock the lab: %w", err)
	} else {
		lab, err = open()
	}
	if err != nil {
		lock.Close()
		return nil, nil, err
	}
	return lab, func() { lab.Release(); lock.Close() }, nil
}

func kill(_ context.Context, w io.Writer, _ *testbed.Lab, h *testbed.Host) error {
	if h.PID() == 0 {
		return fmt.Errorf("overlayd does not run on %s: `daemon start %[1]s` starts it", h.Name())
	}
	if err := h.KillOverlayd(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "Killed overlayd on %s.\n", h.Name())
	return err
}

func start(ctx context.Context, w io.Writer, _ *testbed.Lab, h *testbed.Host) error {
	if h.PID() != 0 {
		return fmt.Errorf("overlayd already runs on %s: to restart it, run `daemon kill %[1]s` first", h.Name())
	}
	if err := h.StartOverlayd(ctx); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "Started overlayd on %s.\n", h.Name())
	return err
}

package main

import (
	"bytes"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// watchInterval is the refresh interval of --watch.
const watchInterval = 2 * time.Second

// addWatch gives a listing the flag --watch.
func (a *app) addWatch(cmd *cobra.Command) {
	var watch bool
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every 2 s until you interrupt it")
	once := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !watch {
			return once(cmd, args)
		}
		return a.watch(cmd, func() error { return once(cmd, args) })
	}
}

// watch calls show periodically. It redraws a terminal and appends to other outputs. An error from the first call ends
// it. Later errors are only printed, because the daemon may come back.
func (a *app) watch(cmd *cobra.Command, show func() error) error {
	to := a.stdout
	defer func() { a.stdout = to }()
	clean := ""
	if a.terminal {
		clean = "\x1b[H\x1b[2J" // cursor home, clear screen
	}
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for first := true; ; first = false {
		out := bytes.NewBufferString(clean)
		a.stdout = printable.Writer(out)
		err := show()
		switch {
		case cmd.Context().Err() != nil:
			return nil
		case err != nil && first:
			return err
		case err != nil:
			fmt.Fprintf(a.stdout, "overlayctl: %s\n", api.Message(err))
		}
		if _, err := io.Copy(printable.Raw(to), out); err != nil {
			return err
		}
		select {
		case <-cmd.Context().Done():
			return nil
		case <-tick.C:
		}
	}
}

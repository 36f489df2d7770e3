package main

import (
	"bytes"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/printable"
)

// watchInterval is how often --watch asks again.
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

// watch prints what show prints, again and again: in its old place on a terminal, else below it. A failure ends it
// if it is the first answer. Later ones are shown, as the daemon may come back.
func (a *app) watch(cmd *cobra.Command, show func() error) error {
	to := a.stdout
	defer func() { a.stdout = to }()
	clean := ""
	if isTerminal(to) {
		clean = "\x1b[H\x1b[2J" // the cursor goes to the upper left, and the screen is cleared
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

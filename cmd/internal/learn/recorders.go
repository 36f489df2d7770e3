package learn

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/cmd/internal/learn/scene"
	"github.com/overlayd/overlayd/cmd/internal/learn/timeline"
	"github.com/overlayd/overlayd/cmd/internal/learn/wire"
)

const recordName = "learn-record"

// recorder watches a lab for the life of its scene, and keeps what it sees in dir.
type recorder func(ctx context.Context, l *testbed.Lab, dir string) error

// recorders returns those that a lab needs, by name.
func recorders(l *testbed.Lab) map[string]recorder {
	all := map[string]recorder{wireRecorder: wire.Record}
	if l.Scenario().HasCluster() {
		all[timelineRecorder] = timeline.Record
	}
	return all
}

// recordDir is the directory of a recorder. Its log is beside it.
func recordDir(name string) string { return filepath.Join(scene.Dir, name) }

func startRecorders(ctx context.Context, l *testbed.Lab) error {
	for name := range recorders(l) {
		if err := os.Mkdir(recordDir(name), 0o755); err != nil {
			return err
		}
		log, err := os.Create(recordDir(name) + ".log")
		if err != nil {
			return err
		}
		cmd := exec.Command(filepath.Join(scene.BinDir, recordName), name)
		cmd.Dir, cmd.Stderr, cmd.SysProcAttr = "/", log, &syscall.SysProcAttr{Setsid: true}
		err = cmd.Start()
		log.Close()
		if err != nil {
			return fmt.Errorf("start the recorder of %s: %w", name, err)
		}
	}
	return awaitWire(ctx)
}

func recordCommand() *cobra.Command {
	return &cobra.Command{
		Use:    recordName + " NAME",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			l, err := scene.OpenLab()
			if err != nil {
				return err
			}
			record, ok := recorders(l)[args[0]]
			if !ok {
				return fmt.Errorf("this lab has no recorder %q", args[0])
			}
			return record(cmd.Context(), l, recordDir(args[0]))
		},
	}
}

package learn

import (
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/cmd/internal/learn/scene"
	"github.com/overlayd/overlayd/cmd/internal/learn/timeline"
)

const timelineRecorder = "timeline"

func timelineCommand() *cobra.Command {
	return timeline.Command(func() (*testbed.Lab, string, error) {
		l, err := scene.OpenLab()
		return l, recordDir(timelineRecorder), err
	})
}

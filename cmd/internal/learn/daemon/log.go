package daemon

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// askTimeout limits the wait for one daemon's list of nodes.
const askTimeout = time.Second

func printLog(ctx context.Context, w io.Writer, lab *testbed.Lab, h *testbed.Host) error {
	text, err := os.ReadFile(h.LogPath())
	if err != nil {
		return fmt.Errorf("read the log of %s: %w", h.Name(), err)
	}
	_, err = io.WriteString(w, printable.Text(nodeNames(ctx, lab).Replace(string(text))))
	return err
}

// nodeNames replaces the IDs of nodes by their names. It replaces nothing if no daemon of a cluster answers.
func nodeNames(ctx context.Context, lab *testbed.Lab) *strings.Replacer {
	for _, spec := range lab.Scenario().ClusterHosts() {
		client := api.NewClient(lab.Host(spec.Name).Socket())
		soon, cancel := context.WithTimeout(ctx, askTimeout)
		view, err := client.GetLocalView(soon, &overlaydv1.GetLocalViewRequest{})
		cancel()
		client.Close()
		if err != nil {
			continue
		}
		pairs := []string{view.NodeId, view.Node}
		for _, p := range view.Peers {
			pairs = append(pairs, p.Id, p.Name)
		}
		return strings.NewReplacer(pairs...)
	}
	return strings.NewReplacer()
}

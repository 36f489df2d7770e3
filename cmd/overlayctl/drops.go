package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/overlayctl/decode"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var errClusterIgnored = errors.New("--cluster has no effect, " +
	"because the overlayd of this host runs an older release than overlayctl: restart it")

func (a *app) dropsCommand() *cobra.Command {
	var (
		network string
		follow  bool
		cluster bool
		tail    int
	)
	cmd := &cobra.Command{
		Use:   "drops",
		Short: "Show dropped frames, the reasons, and what to do",
		Long: `drops lists dropped frames by reason. For each reason it shows the count, an
explanation, and the time and headers of the last frame.

With --follow it prints the most recent drops, then streams new ones until you
interrupt it.

With --cluster it lists the counts of all nodes, without the frames.`,
		Example: "  overlayctl drops\n  overlayctl drops --cluster\n  overlayctl drops --network blue --follow",
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("tail") && !follow {
				return errors.New("--tail needs --follow")
			}
			if cluster && follow {
				return errors.New("--cluster and --follow exclude each other")
			}
			return exactly()(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if follow {
				return a.followDrops(cmd.Context(), network, tail)
			}
			if cluster {
				req := &overlaydv1.ListDropsRequest{Network: network, Cluster: true}
				return request(cmd, a, callTimeout, (*api.Client).ListDrops, req, func(res *overlaydv1.ListDropsResponse) error {
					if res.Cluster == nil {
						return errClusterIgnored
					}
					return orData(a, a.printClusterDrops)(res)
				})
			}
			return request(cmd, a, callTimeout, (*api.Client).ListDrops, &overlaydv1.ListDropsRequest{Network: network},
				orData(a, a.printDrops))
		},
	}
	a.addOutput(cmd)
	cmd.Flags().BoolVar(&cluster, "cluster", false, "show the drops of all nodes")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "stream frames as they are dropped")
	cmd.Flags().IntVarP(&tail, "tail", "n", -1,
		"with --follow, the `number` of earlier frames to show first (default: all buffered frames)")
	completeFlag(cmd, "tail", completeNothing())
	cmd.Flags().StringVar(&network, "network", "", "only frames of this `network`")
	completeFlag(cmd, "network", a.completeNetwork())
	return cmd
}

func (a *app) printDrops(res *overlaydv1.ListDropsResponse) error {
	if len(res.Drops) == 0 {
		_, err := fmt.Fprintln(a.stdout, "Nothing was dropped.")
		return err
	}
	t := a.newTable(left("REASON"), left("NETWORK"), right("COUNT"), left("LAST"))
	for _, d := range res.Drops {
		last := ""
		if d.LastTime != nil {
			last = ago(a.now(), d.LastTime.AsTime())
		}
		t.add(d.Reason, d.Network, count(d.Count), last)
		t.note(d.Help)
		if d.LastSample != nil {
			t.note(origin(d.LastSample) + ":")
			for _, line := range decode.Lines(d.LastSample.Data, d.LastSample.Outer) {
				t.note("  " + line)
			}
		}
	}
	return t.flush()
}

// printClusterDrops groups the rows by reason, and explains each reason once.
func (a *app) printClusterDrops(res *overlaydv1.ListDropsResponse) error {
	drops := slices.SortedStableFunc(slices.Values(res.Drops), func(x, y *overlaydv1.Drop) int {
		return cmp.Or(cmp.Compare(x.Reason, y.Reason), cmp.Compare(y.Count, x.Count))
	})
	t := a.newTable(left("REASON"), left("NODE"), left("NETWORK"), right("COUNT"), left("LAST"))
	t.none = "Nothing was dropped on " + plural(uint64(len(res.Cluster.Nodes)), "node") + "."
	for i, d := range drops {
		last := ""
		if d.LastTime != nil {
			last = ago(a.now(), d.LastTime.AsTime())
		}
		t.add(d.Reason, d.GetNode(), d.Network, count(d.Count), last)
		if i == len(drops)-1 || drops[i+1].Reason != d.Reason {
			t.note(d.Help)
		}
	}
	err := t.flush()
	a.printMissing("drops", res.Cluster.Missing)
	return err
}

// origin says where a dropped frame came from and how long it was.
func origin(s *overlaydv1.DropSample) string {
	var from string
	switch {
	case s.Egress && s.Peer != "":
		from = "from the TAP to " + s.Peer
	case s.Egress:
		from = "from the TAP"
	case s.Peer != "":
		from = "from " + s.Peer
	default:
		from = "from the underlay"
	}
	return fmt.Sprintf("%s, %d bytes", from, s.Length)
}

// followDrops prints samples until ctx is cancelled, and then returns nil.
func (a *app) followDrops(ctx context.Context, network string, tail int) error {
	begin := a.now()
	client := api.NewClient(a.socket)
	defer client.Close()
	stream, err := client.WatchDrops(ctx, &overlaydv1.WatchDropsRequest{Network: network})
	if err != nil {
		return err
	}
	defer stream.Close()
	for first := true; stream.Receive(); first = false {
		res := stream.Msg()
		if first && tail >= 0 {
			res = proto.CloneOf(res)
			earlier := 0
			for earlier < len(res.Samples) && res.Samples[earlier].Time.AsTime().Before(begin) {
				earlier++
			}
			res.Samples = res.Samples[max(0, earlier-tail):]
		}
		if err := a.printSamples(res); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	if err := stream.Err(); err != nil {
		return err
	}
	return fmt.Errorf("overlayd on %s ended the stream", a.socket)
}

// printSamples prints one message of the stream in one write.
func (a *app) printSamples(res *overlaydv1.WatchDropsResponse) error {
	var out strings.Builder
	if a.output.data() {
		for _, s := range res.Samples {
			line, err := a.marshal(s)
			if err != nil {
				return err
			}
			if a.output == formatYAML {
				out.WriteString("---\n")
				if err := writeYAML(&out, line); err != nil {
					return err
				}
				continue
			}
			out.Write(line)
			out.WriteByte('\n')
		}
	} else {
		if res.Missed > 0 {
			fmt.Fprintf(&out, "(%s more drops, of any network, are not shown: there were too many)\n", count(res.Missed))
		}
		for _, s := range res.Samples {

			fmt.Fprintf(&out, "%s  %s  %s  %s\n",
				s.Time.AsTime().In(a.now().Location()).Format("15:04:05.000"), s.Reason, cmp.Or(s.Network, "-"), origin(s))
			for _, line := range decode.Lines(s.Data, s.Outer) {
				out.WriteString("    " + line + "\n")
			}
		}
	}
	_, err := io.WriteString(a.stdout, out.String())
	return err
}

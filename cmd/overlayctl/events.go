package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/doctor/history"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

func (a *app) eventsCommand() *cobra.Command {
	var (
		req          overlaydv1.ListEventsRequest
		since, until string
		follow       bool
		kinds        []string
	)
	for _, k := range history.Kinds() {
		kinds = append(kinds, string(k))
	}
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Show what happened: outages, MTU changes, elections, bursts of drops",
		Long: `events lists what the daemon has recorded, oldest first: peers that were
unreachable, changes of paths and MTUs, uplinks that were down, elections, nodes
that joined or left, restarts, bursts of drops, and problems of conntrack and
DNS servers. The record survives restarts and reboots.

Something that keeps coming back within two minutes is one event, and so is the
same event for many peers. LASTED is the sum of the repetitions.

--since and --until take a duration before now (90s, 1h30m, 7d) or a local time
(14:05, "2026-03-01 14:05", 2026-03-01), or RFC 3339.

With --follow it prints an event again when it ends or repeats.`,
		Example: "  overlayctl events --since 1h\n  overlayctl events --cluster --kind peer,leader --since 02:00 --until 03:00\n" +
			"  overlayctl events -f",
		Args: func(cmd *cobra.Command, args []string) error {
			for _, k := range req.Kinds {
				if !slices.Contains(kinds, k) {
					return fmt.Errorf("--kind: there is no kind %q: choose %s", k, alternatives(kinds))
				}
			}
			if follow && until != "" {
				return errors.New("--follow and --until exclude each other")
			}
			return exactly()(cmd, args)
		},
		PreRunE: func(cmd *cobra.Command, _ []string) (err error) {
			req.Since, req.Until, err = period(a.now(), since, until, cmd.Flags().Changed("since"))
			return err
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if follow {
				return a.followEvents(cmd, &req)
			}
			return request(cmd, a, callTimeout, (*api.Client).ListEvents, &req, orData(a, func(res *overlaydv1.ListEventsResponse) error {
				return a.printEvents(&req, res)
			}))
		},
	}
	a.addOutput(cmd, formatWide)
	cmd.Flags().StringVar(&since, "since", "24h",
		"only events that ended after this `time`, or are ongoing; with --until, the default counts from there")
	cmd.Flags().StringVar(&until, "until", "", "only events that began before this `time`")
	cmd.Flags().BoolVar(&req.Cluster, "cluster", false, "show the events of all nodes")
	cmd.Flags().StringSliceVar(&req.Kinds, "kind", nil, "only events of these `kinds`: "+alternatives(kinds))
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "print new events until you interrupt it")
	completeFlag(cmd, "since", completeNothing())
	completeFlag(cmd, "until", completeNothing())
	completeFlag(cmd, "kind", cobra.FixedCompletions(kinds, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// period parses --since and --until. Unless it was given, since counts from until.
func period(now time.Time, since, until string, given bool) (from, to *timestamppb.Timestamp, err error) {
	end := now
	if until != "" {
		end, err = parseMoment(now, until)
		if err != nil {
			return nil, nil, fmt.Errorf("--until: %w", err)
		}
		to = timestamppb.New(end)
		if !given {
			now = end
		}
	}
	start, err := parseMoment(now, since)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("--since: %w", err)
	case start.After(end) && to == nil:
		return nil, nil, fmt.Errorf("--since: %s is in the future", start.Format(time.DateTime))
	case start.After(end):
		return nil, nil, fmt.Errorf("--since (%s) is after --until (%s)", start.Format(time.DateTime), end.Format(time.DateTime))
	}
	return timestamppb.New(start), to, nil
}

// parseMoment parses a duration before now, or a time. A time of day means the last one that has passed.
func parseMoment(now time.Time, text string) (time.Time, error) {
	days, rest := uint64(0), text
	if before, after, ok := strings.Cut(text, "d"); ok {
		if n, err := strconv.ParseUint(before, 10, 16); err == nil {
			days, rest = n, "0h"+after
		}
	}
	if d, err := time.ParseDuration(rest); err == nil && d > math.MinInt64 {
		return now.AddDate(0, 0, -int(days)).Add(-d.Abs()), nil // journalctl users write -1h
	}
	layouts := []string{time.RFC3339, time.DateTime, "2006-01-02T15:04:05", "2006-01-02 15:04", "2006-01-02T15:04", time.DateOnly}
	for _, layout := range layouts {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	for _, layout := range []string{time.TimeOnly, "15:04"} {
		if t, err := time.Parse(layout, text); err == nil {
			t = time.Date(now.Year(), now.Month(), now.Day(), t.Hour(), t.Minute(), t.Second(), 0, now.Location())
			if t.After(now) {
				t = t.AddDate(0, 0, -1)
			}
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf(`%q is neither a duration nor a time: write it like 10m, 7d, 14:05 or "2026-03-01 14:05"`, text)
}

func (a *app) printEvents(req *overlaydv1.ListEventsRequest, res *overlaydv1.ListEventsResponse) (err error) {
	if len(res.Events) == 0 {
		text := "No events"
		if len(req.Kinds) > 0 {
			text += " of the kind " + alternatives(req.Kinds)
		}
		text += " since " + a.local(req.Since).Format(time.DateTime)
		if req.Until != nil {
			text += " until " + a.local(req.Until).Format(time.DateTime)
		}
		_, err = fmt.Fprintln(a.stdout, text+".")
	} else {
		err = a.newEventTable(req.Cluster, res.Events).print(res.Events)
	}
	a.printGaps(res)
	return err
}

func (a *app) local(t *timestamppb.Timestamp) time.Time { return t.AsTime().In(a.now().Location()) }

// printMissing says on stderr which nodes have not sent a list, such as their "events".
func (a *app) printMissing(list string, missing []*overlaydv1.MissingNode) {
	var reasons []string
	nodes := map[string][]string{}
	for _, m := range missing {
		nodes[m.Reason] = append(nodes[m.Reason], m.Node)
		if len(nodes[m.Reason]) == 1 {
			reasons = append(reasons, m.Reason)
		}
	}
	for _, why := range reasons {
		fmt.Fprintf(a.stderr, "No %s from %s: %s.\n", list, strings.Join(nodes[why], ", "), why)
	}
}

// printGaps says on stderr what an answer lacks.
func (a *app) printGaps(res *overlaydv1.ListEventsResponse) {
	a.printMissing("events", res.Missing)
	if res.Omitted > 0 {
		fmt.Fprintf(a.stderr, "The list lacks %s of other nodes: choose a shorter period, or a --kind.\n",
			plural(uint64(res.Omitted), "older event"))
	}
}

// eventTable prints events in batches.
type eventTable struct {
	*table
	a          *app
	cluster    bool
	timeLayout string
}

// newEventTable returns a table for events like these. A terminal shows no date if all are of today.
func (a *app) newEventTable(cluster bool, events []*overlaydv1.Event) *eventTable {
	columns := []column{left("TIME"), right("LASTED"), left("KIND").or(1), left("SEVERITY").or(2), left("EVENT")}
	if cluster {
		columns = slices.Insert(columns, 2, left("NODE"))
	}
	t := &eventTable{a.newTable(columns...), a, cluster, time.DateTime}
	today := a.now().Format(time.DateOnly)
	onAnotherDay := func(e *overlaydv1.Event) bool { return a.local(e.StartTime).Format(time.DateOnly) != today }
	if t.most > 0 && !slices.ContainsFunc(events, onAnotherDay) {
		t.timeLayout = time.TimeOnly
	}
	return t
}

func (t *eventTable) print(events []*overlaydv1.Event) error {
	for _, e := range history.Combine(events) {
		lasted, text := "", e.Text
		if e.Duration != nil {
			lasted = span(e.Duration.AsDuration().Round(time.Second))
		}
		if e.Occurrences > 1 && e.Ongoing {
			text += fmt.Sprintf(" (%d times)", e.Occurrences)
		} else if e.Occurrences > 1 {
			text += fmt.Sprintf(" (%d times until %s)", e.Occurrences, t.a.local(e.EndTime).Format(time.TimeOnly))
		}
		if e.Ongoing {
			text += " (ongoing)"
		}
		cells := []string{t.a.local(e.StartTime).Format(t.timeLayout), lasted, e.Kind, e.Severity, text}
		if t.cluster {
			nodes := strings.Join(e.Nodes, ",")
			if len(e.Nodes) > 3 && t.a.output != formatWide {
				nodes = fmt.Sprintf("%s+%d", e.Nodes[0], len(e.Nodes)-1)
			}
			cells = slices.Insert(cells, 2, nodes)
		}
		t.add(cells...)
	}
	return t.flush()
}

// eventsSeen remembers what --follow has printed.
type eventsSeen map[string]map[uint64]eventState // by node and ID

type eventState struct {
	start                 int64 // seconds; tells events apart if a node has lost its record
	occurrences, subjects uint32
	ongoing               bool
}

// news returns the events that have begun, ended, repeated or spread since the last answer.
func (seen eventsSeen) news(res *overlaydv1.ListEventsResponse) (out []*overlaydv1.Event) {
	next := eventsSeen{}
	for _, e := range res.Events {
		state := eventState{e.StartTime.GetSeconds(), e.Occurrences, e.SubjectCount, e.Ongoing}
		if seen[e.Node][e.Id] != state {
			out = append(out, e)
		}
		if next[e.Node] == nil {
			next[e.Node] = map[uint64]eventState{}
		}
		next[e.Node][e.Id] = state
	}
	for _, node := range res.Nodes {
		seen[node] = next[node]
	}
	return out
}

// followEvents polls until the command is interrupted. It outlasts a restart of the daemon, which is an event too.
func (a *app) followEvents(cmd *cobra.Command, req *overlaydv1.ListEventsRequest) error {
	ctx := cmd.Context()
	f := &eventFollower{app: a, req: req, seen: eventsSeen{}}
	for first := true; ; first = false {
		asked := a.now()
		var writeErr error // ends the command, while a failed request is repeated
		err := request(cmd, a, callTimeout, (*api.Client).ListEvents, req, func(res *overlaydv1.ListEventsResponse) error {
			writeErr = f.printNew(res)
			f.advance(res, asked)
			return nil
		})
		switch {
		case errors.Is(ctx.Err(), context.Canceled):
			return nil
		case writeErr != nil:
			return writeErr
		case err != nil && first:
			return err
		case err != nil && f.gaps != "daemon":
			f.gaps = "daemon"
			fmt.Fprintf(a.stderr, "overlayctl: %s; waiting for it\n", api.Message(err))
		}
		every := time.Second
		if req.Cluster {
			every = watchInterval
		}
		if !loop.Sleep(ctx, every) {
			return nil
		}
	}
}

// eventFollower holds what followEvents remembers between its requests.
type eventFollower struct {
	app   *app
	req   *overlaydv1.ListEventsRequest
	seen  eventsSeen
	table *eventTable // nil before the first response
	gaps  string      // what was last reported as missing
}

// printNew prints the events that no earlier response had.
func (f *eventFollower) printNew(res *overlaydv1.ListEventsResponse) error {
	if f.app.output.data() {
		return f.app.streamEvents(f.seen.news(res))
	}
	if f.table == nil {
		f.table = f.app.newEventTable(f.req.Cluster, res.Events)
		f.table.leaveRoom()
	}
	return f.table.print(f.seen.news(res))
}

// advance reports a change in the missing nodes. After a complete response, it moves the start of the next request forward.
func (f *eventFollower) advance(res *overlaydv1.ListEventsResponse, asked time.Time) {
	// Requests overlap, because a daemon notices a change some seconds late.
	const overlap = 5 * time.Minute
	if gaps := fmt.Sprint(res.Missing); gaps != f.gaps {
		f.gaps = gaps
		f.app.printGaps(res)
	}
	if since := asked.Add(-overlap); len(res.Missing) == 0 && since.After(f.req.Since.AsTime()) {
		f.req.Since = timestamppb.New(since)
	}
}

// leaveRoom widens the columns for rows that come later.
func (t *eventTable) leaveRoom() {
	widths := map[string]int{"TIME": len(t.timeLayout), "NODE": len("h1,h2,h3"), "KIND": len(history.KindConntrack)}
	for i, c := range t.columns {
		t.layout.Columns[i].Width = widths[c.title]
	}
}

// streamEvents prints one JSON object a line, or one YAML document for each event.
func (a *app) streamEvents(events []*overlaydv1.Event) error {
	var out strings.Builder
	for _, e := range events {
		line, err := a.marshal(e)
		if err == nil && a.output == formatYAML {
			out.WriteString("---\n")
			err = writeYAML(&out, line)
		} else {
			out.Write(append(line, '\n'))
		}
		if err != nil {
			return err
		}
	}
	_, err := io.WriteString(a.stdout, out.String())
	return err
}

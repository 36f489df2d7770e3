package ui

import (
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/doctor/history"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
)

const (
	eventsFor = 2 * time.Second // cache lifetime
	// The page gets the newest events of each node, and of all nodes together.
	maxPerLane, maxLatest = 100, 200
)

// periods are those that the page offers.
var periods = map[string]time.Duration{
	"10m": 10 * time.Minute,
	"1h":  time.Hour,
	"6h":  6 * time.Hour,
	"24h": 24 * time.Hour,
	"7d":  7 * 24 * time.Hour,
}

// timeline is what happened in a period. Times are milliseconds since 1970, by the daemon's clock.
type timeline struct {
	From    int64   `json:"from"`
	To      int64   `json:"to"`
	Lanes   []lane  `json:"lanes"`
	Latest  []event `json:"latest"`  // newest first; what several nodes saw is there once
	Omitted int     `json:"omitted"` // events that are in no lane
}

// lane holds the events that one node has recorded.
type lane struct {
	Host    string  `json:"host"`
	Missing string  `json:"missing"` // why there are none
	Events  []event `json:"events"`
}

type event struct {
	ID       uint64   `json:"id"`
	Hosts    []string `json:"hosts"`
	Severity string   `json:"severity"`
	Text     string   `json:"text"`
	Start    int64    `json:"start"`
	End      int64    `json:"end"`
	Lasted   float64  `json:"lasted"` // seconds
	Times    uint32   `json:"times"`
	Ongoing  bool     `json:"ongoing"`
}

// timeline returns the events of the last period.
func (s *Server) timeline(ctx context.Context, period string) (*timeline, error) {
	cached, ok := s.timelines[period]
	if !ok {
		return nil, fmt.Errorf("there is no period %q", period)
	}
	return cached.get(ctx, eventsFor, func(ctx context.Context) (*timeline, error) {
		daemon, ok := s.daemon.(overlaydv1connect.EventServiceClient)
		if !ok {
			return nil, errOlder
		}
		from := time.Now().Add(-periods[period])
		res, err := daemon.ListEvents(ctx, &overlaydv1.ListEventsRequest{Since: timestamppb.New(from), Cluster: true})
		if err != nil { // for example, this host is not in a cluster
			res, err = daemon.ListEvents(ctx, &overlaydv1.ListEventsRequest{Since: timestamppb.New(from)})
		}
		if connect.CodeOf(err) == connect.CodeUnimplemented {
			return nil, errOlder
		} else if err != nil {
			return nil, err
		}
		return lanesOf(res, from, time.Now()), nil
	})
}

func lanesOf(res *overlaydv1.ListEventsResponse, from, to time.Time) *timeline {
	out := &timeline{From: from.UnixMilli(), To: to.UnixMilli(), Lanes: []lane{}, Latest: []event{}, Omitted: int(res.Omitted)}
	byNode := map[string][]event{}
	for _, e := range res.Events {
		byNode[e.Node] = append(byNode[e.Node], eventOf(e, []string{e.Node}))
	}
	for _, node := range res.Nodes {
		older := max(0, len(byNode[node])-maxPerLane)
		out.Lanes, out.Omitted = append(out.Lanes, lane{Host: node, Events: append([]event{}, byNode[node][older:]...)}), out.Omitted+older
	}
	for _, m := range res.Missing {
		out.Lanes = append(out.Lanes, lane{Host: m.Node, Missing: m.Reason, Events: []event{}})
	}
	shared := history.Combine(res.Events)
	for i := len(shared) - 1; i >= max(0, len(shared)-maxLatest); i-- {
		out.Latest = append(out.Latest, eventOf(shared[i].Event, shared[i].Nodes))
	}
	return out
}

func eventOf(e *overlaydv1.Event, nodes []string) event {
	return event{
		ID:       e.Id,
		Hosts:    nodes,
		Severity: e.Severity,
		Text:     e.Text,
		Start:    e.StartTime.AsTime().UnixMilli(),
		End:      e.EndTime.AsTime().UnixMilli(),
		Lasted:   e.Duration.AsDuration().Seconds(),
		Times:    e.Occurrences,
		Ongoing:  e.Ongoing,
	}
}

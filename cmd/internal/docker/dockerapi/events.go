package dockerapi

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// Event is a change in the engine. The zero Event says that events may have been missed.
type Event struct {
	Type, Action string
	Actor        struct {
		ID         string
		Attributes map[string]string
	}
}

// Follow passes each event to observe, until ctx ends. It connects again when the engine is back, and sooner after a
// notification by wake, which may be nil.
func (e Client) Follow(ctx context.Context, wake loop.Signal, observe func(Event)) {
	retry := loop.Backoff{Min: 250 * time.Millisecond, Max: 5 * time.Second}
	loop.Run(ctx, wake, func() time.Duration {
		if e.stream(ctx, observe) {
			retry.Reset()
		}
		return retry.Fail(time.Now())
	})
}

// stream reads events until the connection ends, and reports whether it had connected.
func (e Client) stream(ctx context.Context, observe func(Event)) bool {
	query := filter("type", "container", "network", "service", "node", "plugin", "config")
	req, err := e.request(ctx, http.MethodGet, "/events?"+query, nil)
	if err != nil {
		return false
	}
	res, err := (&http.Client{Transport: e.client.Transport}).Do(req) // without a timeout
	if err != nil {
		return false
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return false
	}
	observe(Event{})
	for d := json.NewDecoder(res.Body); ; {
		var event Event
		if d.Decode(&event) != nil {
			return true
		}
		if !strings.HasPrefix(event.Action, "exec_") { // each health check causes three
			observe(event)
		}
	}
}

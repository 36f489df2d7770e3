package plugin

import (
	"context"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

const (
	// bridgeTime bounds a request of Bridges to the engine. A DNS client waits for it.
	bridgeTime = 3 * time.Second
	// bridgeAge is how long Bridges caches a result.
	bridgeAge = 5 * time.Second
)

// Bridges knows which devices of the host belong to the engine's own internal networks. Older engines give a container a default
// route by such a bridge, and drop its packets in the firewall.
type Bridges struct {
	engine dockerapi.Client

	mu    sync.Mutex // held during a request, so that DNS queries do not flood the engine
	known map[string]bridge
}

type bridge struct {
	internal bool
	asked    time.Time
}

// NewBridges returns a Bridges for the engine at the given socket.
func NewBridges(engine string) *Bridges {
	return &Bridges{engine: dockerapi.New(engine), known: map[string]bridge{}}
}

// Internal reports whether device belongs to an internal network. It returns true if the engine does not respond.
func (b *Bridges) Internal(device string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.known, func(_ string, x bridge) bool { return time.Since(x.asked) > bridgeAge })
	if x, ok := b.known[device]; ok {
		return x.internal
	}
	ctx, cancel := context.WithTimeout(context.Background(), bridgeTime)
	defer cancel()
	var all []struct {
		ID       string `json:"Id"`
		Internal bool
		Options  map[string]string
	}
	internal := b.engine.Do(ctx, http.MethodGet, "/networks", nil, &all) != nil
	for _, n := range all {
		// The drivers name their devices br-, dm- or di- and the short ID.
		own := strings.HasSuffix(device, "-"+n.ID[:min(12, len(n.ID))]) || device == n.Options[dockerapi.BridgeOption]
		internal = internal || n.Internal && own
	}
	b.known[device] = bridge{internal, time.Now()}
	return internal
}

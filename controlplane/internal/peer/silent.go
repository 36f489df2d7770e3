package peer

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"
)

// silentFor is how long a manager that has not answered is asked last. Gossip cannot tell: it reports a manager as alive while any
// node reaches it.
const silentFor = 5 * time.Minute

// noteAnswer records the result of a request to a manager.
func (d *Directory) noteAnswer(id string, err error) {
	if id == "" || errors.Is(err, context.Canceled) {
		return
	}
	_, hasStatus := errors.AsType[StatusError](err)
	answered := !IsTransient(err) || connect.IsWireError(err) || hasStatus
	d.mu.Lock()
	defer d.mu.Unlock()
	if answered {
		delete(d.silent, id)
		return
	}
	if d.silent == nil {
		d.silent = map[string]time.Time{}
	}
	d.silent[id] = time.Now()
}

// Silent reports whether this node's last request to a manager got no answer.
func (d *Directory) Silent(id string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	at, failed := d.silent[id]
	return failed && time.Since(at) < silentFor
}

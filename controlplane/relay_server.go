package controlplane

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// relayPath takes a POST whose body and answer are the two directions of a TCP connection to any manager.
	relayPath = "/overlayd/relay"
	// journalPath answers a GET with a JSON list of the signed batches after the index in the parameter since.
	journalPath = "/overlayd/journal"
	// journalPage is the most batches in one answer.
	journalPage = 256
	// relayedHost is the host name in relayed requests. It tells the manager that their source address is not the
	// caller's.
	relayedHost = "relayed.invalid"
	// maxRelayed is how many connections a node relays at a time.
	maxRelayed = 16
)

// relayServer serves workers that reach no manager: see relay.go.
type relayServer struct {
	member *member
	slots  *semaphore.Weighted
}

func (s relayServer) relay(w http.ResponseWriter, r *http.Request) {
	if !s.slots.TryAcquire(1) {
		http.Error(w, "this node relays too many connections", http.StatusTooManyRequests)
		return
	}
	defer s.slots.Release(1)
	ctx, cancel := context.WithTimeout(r.Context(), reachTime)
	conn, err := wire.First(ctx, managerAddresses(s.member), s.member.node.cfg.Simulation.network().DialTCP)
	cancel()
	if err != nil {
		http.Error(w, "this node reaches no manager", http.StatusBadGateway)
		return
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	defer r.Body.Close()
	defer conn.Close()
	out, end := http.NewResponseController(w), time.Now().Add(syncTime)
	if conn.SetDeadline(end) != nil || out.SetWriteDeadline(end) != nil || out.Flush() != nil {
		return
	}
	// Errors are for the two ends to notice.
	copying.Go(func() {
		_, _ = io.Copy(conn, r.Body)
		conn.Close()
	})
	_, _ = io.Copy(flushing{w, out}, conn)
}

// flushing sends each write at once.
type flushing struct {
	w   io.Writer
	out *http.ResponseController
}

func (f flushing) Write(b []byte) (int, error) {
	n, err := f.w.Write(b)
	if err == nil {
		err = f.out.Flush()
	}
	return n, err
}

func (s relayServer) journal(w http.ResponseWriter, r *http.Request) {
	since, err := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64)
	if err != nil {
		http.Error(w, "since: give the index of your copy", http.StatusBadRequest)
		return
	}
	answer(w, s.member.journal.since(since, journalPage))
}

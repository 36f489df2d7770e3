package trains

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/pairs"
)

// hurryFor is how long the workers stay out of SCHED_BATCH after a withdrawal. A flow returns to the fast path only when none of
// its packets waits for a worker. In a burst that happens when the worker preempts the sender, which SCHED_BATCH prevents.
const hurryFor = 200 * time.Millisecond

// Service requests trains for the sockets of this host, and follows the requests of other hosts.
type Service struct {
	Pairs *pairs.Forwarder
	GSO   func() bool         // reports whether the workers can send trains
	Hurry func(time.Duration) // keeps the workers out of SCHED_BATCH for that long
	// NetNS returns the network namespace of a station of this host; "" = the host's own.
	NetNS func(addr.VNI, addr.MAC) (netns string, found bool)
	Log   *slog.Logger
}

// Requested is pathmtu.Config.Invited.
func (s *Service) Requested(flow uint64, trains bool) {
	if !trains {
		s.Pairs.Withdraw(uint32(flow))
		s.Hurry(hurryFor)
	} else if s.GSO() {
		if err := s.Pairs.Invite(uint32(flow)); err != nil {
			s.Log.Debug("cannot send datagrams in trains", "error", err)
		}
	}
}

// Run requests trains for bursts that arrive, until ctx ends.
func (s *Service) Run(ctx context.Context, peers messenger) {
	bursts := make(chan fastpath.Flood, maxRequests)
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() {
		err := s.Pairs.WatchFloods(ctx, func(f *fastpath.Flood) {
			select {
			case bursts <- *f:
			default: // a burst that lasts is reported again
			}
		})
		if err != nil {
			s.Log.Error("UDP in quick succession is no longer sent in trains; restart overlayd", "error", err)
		}
	})
	newRequester(peers, s.receiveBuffer).run(ctx, bursts)
}

// receiveBuffer returns the buffer of the socket that receives a burst. Its size is 0 if no socket is found.
func (s *Service) receiveBuffer(f *fastpath.Flood) (b link.Buffer) {
	read := func() (err error) {
		b, err = link.ReceiveBuffer(f.From, f.To)
		return err
	}
	var err error
	if netns, found := s.NetNS(f.Network, f.Receiver); netns != "" {
		var ns *link.Namespace
		if ns, err = link.OpenNamespace(netns); err == nil {
			defer ns.Close()
			err = ns.Do(read)
		}
	} else if found {
		err = read()
	}
	if err != nil {
		s.Log.Debug("cannot find out whether a program takes trains of datagrams", "error", err)
	}
	return b
}

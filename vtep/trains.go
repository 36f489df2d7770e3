package vtep

import (
	"context"
	"slices"
	"time"

	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link"
)

// Small datagrams cross the overlay either one by one in the kernel, or in trains by way of the workers. A train
// costs less for each datagram, but arrives all at once. A program that reads one datagram a call then loses most of
// it: the workers fill the buffer faster than it reads, and take the CPU time that it needs. So datagrams take the
// fast path, unless the host of the receiver has asked for trains. The inviter decides on that.

// followFloods is the goroutine that passes on which UDP flows arrive in quick succession.
func (v *VTEP) followFloods(ctx context.Context, floods chan<- fastpath.Flood) {
	err := v.pairs.WatchFloods(ctx, func(f *fastpath.Flood) {
		select {
		case floods <- *f:
		default: // a flood that lasts is reported again
		}
	})
	if err != nil {
		v.log.Error("UDP in quick succession is no longer sent in trains; restart overlayd", "error", err)
	}
}

// receiveBuffer returns the buffer of the socket that receives a flood, on the host or in a container. Its size is 0 if
// no socket is found.
func (v *VTEP) receiveBuffer(f *fastpath.Flood) (b link.Buffer) {
	all := v.all()
	i := slices.IndexFunc(all, func(n *network) bool { return n.fwd.VNI == f.Network })
	if i < 0 {
		return b
	}
	read := func() (err error) {
		b, err = link.ReceiveBuffer(f.From, f.To)
		return err
	}
	var err error
	switch a := v.attachedAt(all[i].cfg.Name, f.Receiver); {
	case all[i].sandbox == nil, a != nil && a.Router:
		err = read()
	case a != nil:
		var ns *link.Namespace
		if ns, err = link.OpenNamespace(a.NetNS); err == nil {
			defer ns.Close()
			err = ns.Do(read)
		}
	}
	if err != nil {
		v.log.Debug("cannot find out whether a program takes trains of datagrams", "error", err)
	}
	return b
}

// hurryFor is how long the workers are not patient after a withdrawal. A flow returns to the fast path only when none of its
// packets waits for a worker. In a flood that happens when the worker interrupts the sender, which a patient one never does.
const hurryFor = 200 * time.Millisecond

// invited is pathmtu.Config.Invited. Without udp-gso there are no trains.
func (v *VTEP) invited(flow uint64, trains bool) {
	switch {
	case v.pairs == nil:
	case !trains:
		v.pairs.Withdraw(uint32(flow))
		v.hurry.Store(v.now() + int64(hurryFor))
	case v.features.on(FeatureUDPGSO):
		if err := v.pairs.Invite(uint32(flow)); err != nil {
			v.log.Debug("cannot send datagrams in trains", "error", err)
		}
	}
}

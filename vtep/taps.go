package vtep

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/vtep/internal/datapath/hooks"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/tap"
)

// taps opens and closes the TAP of each network, with its sandbox. Callers hold VTEP.change, and may work on several networks at once.
type taps struct {
	workers   *workerPool
	memory    [][]byte // TAP read buffer of each worker
	queues    *queueBudget
	sandboxes *sandbox.Host
	store     *fdstore.Store
	disabled  []string // Config.Disable; a TAP is inherited only if that has not changed
	features  *features
}

// open opens the sandbox and the TAP of a new network. at is the prefix of its fields in errors.
func (t *taps) open(n *network, at string) (err error) {
	if c := &n.cfg; c.Sandbox {
		n.sandbox, err = t.sandboxes.Open(sandbox.Config{
			Network:    c.Name,
			VNI:        c.VNI,
			TAP:        c.Device,
			TxQueueLen: queueLength,
			Isolate:    c.Isolate,
			GatewayMAC: gatewayMAC(c.VNI),
			Gateways:   c.Gateways,
			FastPath:   n.fast.Tables != nil, Changed: n.fast.PortChanged, Revoked: n.fast.ForgetFlows,
		})
		if err != nil {
			return &HostError{at + "sandbox", err}
		}
		if c.MTU == 0 {
			n.mtuCap = n.sandbox.LeftMTU
		}
	}
	if err := t.create(n); err != nil {
		return &HostError{at + "device", err}
	}
	o := n.tap.Load().Offload
	n.fwd.TAP = forward.Offload{Checksum: o.Checksum, Super: gro.Kinds{TCP: o.TSO, UDP: o.USO}}
	return nil
}

// close undoes open. The sandbox stays for the next process, unless remove is set.
func (t *taps) close(n *network, remove bool) error {
	why := hooks.Stopping
	if remove {
		why = hooks.Removed
	} else if t.store.Restarting() {
		why = hooks.Restarting
	}
	err := errors.Join(n.routed.Swap(nil).Close(remove), n.fast.Close(why))
	if p := n.tap.Swap(nil); p != nil { // no worker uses it
		err = errors.Join(err, p.Close())
	}
	t.queues.release(n.tapKey())
	switch {
	case n.sandbox == nil:
		return err
	case remove:
		return errors.Join(err, n.sandbox.Remove())
	}
	return errors.Join(err, n.sandbox.Close())
}

// create takes over the TAP of the previous process, or creates one, which is not up yet.
func (t *taps) create(n *network) error {
	return n.in(func() error {
		slot, first := t.slot(n), 0
		if queues := slot.Len(); queues > 0 { // the networks may come in another order than before the restart
			n.single = queues == 1
		}
		all := len(t.memory) * t.features.lanes(len(t.memory))
		queues := all
		if n.single || !t.features.on(FeatureTAPMultiqueue) {
			queues = 1
		}
		queues = t.queues.take(n.tapKey(), slot.Len(), queues)
		if queues < all {
			first = int(n.cfg.VNI) % len(t.memory) // spreads the networks over the workers
		}
		dev, err := t.openDevice(n, queues, first, slot)
		if err != nil {
			return err
		}
		if !dev.Inherited {
			if err := errors.Join(link.SetMAC(n.cfg.Device, n.fwd.LocalMAC), link.SetNoQueue(n.cfg.Device)); err != nil {
				return errors.Join(err, dev.Close())
			}
			if n.sandbox != nil {
				n.fast.PrepareTAP(n.cfg.Device)
			}
			dev.Store()
		}
		n.tap.Store(&openedTAP{Device: dev, writing: make([]workerLock, len(dev.Queues)), first: first})
		return nil
	})
}

func (t *taps) openDevice(n *network, queues, first int, slot fdstore.Slot) (*tap.Device, error) {
	name := n.cfg.Device
	c := tap.Config{
		Name:    name,
		Slot:    slot,
		Queues:  queues,
		Readers: len(t.memory),
		Memory:  slices.Concat(t.memory[first:], t.memory[:first]),
		VNet:    t.features.on(FeatureTAPVNet),
		TSO:     t.features.on(FeatureTAPTSO),
		USO:     t.features.on(FeatureTAPUSO),
	}
	dev, err := tap.Open(c)
	if err != nil && c.VNet && !isTaken(err) && !errors.Is(err, tap.ErrNoDevice) && !errors.Is(err, unix.EPERM) {
		// A kernel that rejects the virtio-net header may still support a plain TAP.
		c.VNet = false
		refused := err
		dev, err = tap.Open(c)
		if err == nil {
			t.features.missing(FeatureTAPVNet, refused)
		}
	}
	if isTaken(err) {
		if owner := link.DeviceOwner(name); owner != "" {
			err = fmt.Errorf("%w (%s): remove it, or choose another device", err, owner)
		}
	}
	if err != nil {
		return nil, err
	}
	t.features.missing(FeatureTAPTSO, dev.Missing["tso"])
	t.features.missing(FeatureTAPUSO, dev.Missing["uso"])
	t.features.missing(FeatureTAPMultiqueue, dev.Missing["multiqueue"])
	t.features.missing(FeatureFairQueues, dev.Missing["steering"])
	return dev, nil
}

// isTaken reports whether err means that there is an interface of this name.
func isTaken(err error) bool { return errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EEXIST) }

// replace replaces a TAP that was deleted.
func (t *taps) replace(n *network) error {
	old := n.tap.Swap(nil) // frames for it now count as dropped, because the TAP is down
	err := t.workers.each(func(w *worker) error { return w.unplug(n) })
	if old != nil {
		err = errors.Join(err, old.Close())
	}
	if err != nil {
		return err
	}
	if err := t.create(n); err != nil {
		return err
	}
	n.hookTAP(false)
	n.lost.Store(false)
	err = n.up("")
	if err == nil {
		err = t.workers.each(func(w *worker) error { return w.serve(n) })
	}
	if err != nil {
		n.lost.Store(true) // no worker reads the new TAP
	}
	return err
}

package hooks

import (
	"errors"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

// An encrypted network has only the shortcut (see package tables), because its workers encrypt and decrypt all frames.

// setEncrypted lets the first port attach the shortcut to this TAP.
func (n *Network) setEncrypted(tap TAP) {
	n.mu.Lock()
	err := errors.Join(n.entries.Disable(), n.closePrograms()) // the entries lead to the former TAP
	n.set.cfg.Health.Set(portFailed, n.subject(), err, "network", n.name)
	n.tap = tap
	n.mu.Unlock()
	n.set.mu.Lock()
	n.set.encrypted[n] = true
	n.set.mu.Unlock()
	n.checkAllPorts()
}

// attachShortcut gives an encrypted network its entries and programs, and schedules all ports. The caller holds Network.mu, and its
// thread is in the sandbox.
func (n *Network) attachShortcut() error {
	t := n.set.cfg.Tables
	tap, err := netlink.LinkByName(n.tap.Device)
	if err != nil {
		return err
	}
	outlet := tables.Outlet{VNI: n.vni, BridgeIPs: n.tap.Sandbox.BridgeIPs()}
	atTAP, err := t.LoadShortcut(outlet, true)
	if err != nil {
		return err
	}
	defer atTAP.Close()
	err = n.entries.Enable(tables.Target{TAP: tap.Attrs().Index})
	if err == nil {
		err = n.attachTAP(bpf.Hook{Device: tap.Attrs().Index}, atTAP)
	}
	if err == nil {
		n.program, err = t.LoadShortcut(outlet, false)
	}
	if err != nil {
		return errors.Join(err, n.entries.Disable())
	}
	n.checkAllPorts()
	return nil
}

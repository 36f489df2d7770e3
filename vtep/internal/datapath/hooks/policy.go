package hooks

import (
	"errors"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/internal/datapath/bpf"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
)

// The attachments that a network has only with a policy. Callers hold Network.mu, and their thread is in the sandbox.

// attachPolicyPort gives the policy port its program.
func (n *Network) attachPolicyPort(device int) error {
	if device == 0 || device == n.policyPort {
		return nil
	}
	program, err := n.set.cfg.Tables.LoadLeave(n.outlet)
	if err != nil {
		return err
	}
	defer program.Close()
	if err := n.set.attach(bpf.Hook{Device: device, Egress: true}, program); err != nil {
		return err
	}
	err = n.tap.Sandbox.Filter.Divert(device)
	if err == nil {
		n.policyPort = device
	}
	return err
}

// attachFlow lets the port of a selected container fill the flow cache.
func (n *Network) attachFlow(device int) (err error) {
	if n.flow == nil {
		n.flow, err = n.set.cfg.Tables.LoadFlow(n.vni)
		if err != nil {
			return err
		}
	}
	return n.set.attach(bpf.Hook{Device: device, Egress: true}, n.flow)
}

// attachShortcut gives an encrypted network its entries and programs, and schedules all ports.
func (n *Network) attachShortcut() error {
	t := n.set.cfg.Tables
	tap, err := netlink.LinkByName(n.tap.Device)
	if err != nil {
		return err
	}
	atTAP, err := t.LoadShortcut(n.vni, true)
	if err != nil {
		return err
	}
	defer atTAP.Close()
	err = n.entries.Enable(tables.Target{TAP: tap.Attrs().Index})
	if err == nil {
		err = n.set.attach(bpf.Hook{Device: tap.Attrs().Index}, atTAP)
	}
	if err == nil {
		n.program, err = t.LoadShortcut(n.vni, false)
	}
	if err != nil {
		return errors.Join(err, n.entries.Disable())
	}
	n.checkAllPorts()
	return nil
}

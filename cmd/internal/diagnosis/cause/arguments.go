package cause

import (
	"cmp"
	"net/netip"
)

// The methods in this file read the arguments on which a decision depends. Each returns the zero value if the cause lacks its argument.

// Where returns the namespace that a finding is about. It is zero for the host's.
func (c Cause) Where() Place { return ParsePlace(c.Args["where"]) }

// Node returns the name of the other node on which attempts end.
func (c Cause) Node() string { return c.Args["node"] }

// LastStep returns the cause of the step at which the trace of some attempts has ended.
func (c Cause) LastStep() ID { return ID(c.Args["step"]) }

// Rule returns a firewall rule, as firewall.Rule prints it.
func (c Cause) Rule() string { return c.Args["rule"] }

// Device returns the name of a device.
func (c Cause) Device() string { return c.Args["device"] }

// Bridge returns the name of a bridge.
func (c Cause) Bridge() string { return c.Args["bridge"] }

// MAC returns a MAC address in its printed form.
func (c Cause) MAC() string { return c.Args["mac"] }

// NextHop returns the address of the gateway, or else that of the destination, in its printed form.
func (c Cause) NextHop() string { return cmp.Or(c.Args["gateway"], c.Args["destination"]) }

// Subnet returns the subnet that a finding is about.
func (c Cause) Subnet() netip.Prefix {
	subnet, _ := netip.ParsePrefix(c.Args["subnet"]) // an invalid one contains no address
	return subnet
}

// OnlyPeer returns the remote of a tunnel. It is invalid if the finding lists several.
func (c Cause) OnlyPeer() netip.Addr {
	peer, _ := netip.ParseAddr(c.Args["peers"])
	return peer
}

// Peer returns the name of the other node.
func (c Cause) Peer() string { return c.Args["peer"] }

// Attempts returns the sentence about the attempts that the problem includes.
func (c Cause) Attempts() string { return c.Args["attempts"] }

// Evidence returns what the kernel has reported. It is the end of a problem, or of the reason of a step.
func (c Cause) Evidence() string { return c.Args["evidence"] }

// Name returns the DNS name that a finding is about.
func (c Cause) Name() string { return c.Args["name"] }

// Command returns the command that repairs the fault.
func (c Cause) Command() string { return c.Args["command"] }

// Unused reports whether no traffic depends on what is wrong.
func (c Cause) Unused() bool { return c.Args["unused"] != "" }

// Over reports whether the loss has ended.
func (c Cause) Over() bool { return c.Args["over"] != "" }

// Unread reports whether some containers could not be read.
func (c Cause) Unread() bool { return c.Args["unread"] != "" }

package cause

import (
	"slices"
	"strings"
)

// Check is the field check of a finding or a step. It is API. It is coarser than a cause, but every release reports it.
type Check string

// The checks of findings that code asks for, and for which no single cause stands. For the others, code names a cause.
const (
	CheckAuthority         Check = "authority"
	CheckCertificate       Check = "certificate"
	CheckContainerFirewall Check = insideContainer + CheckFirewall
	CheckContainerListen   Check = insideContainer + CheckListen
	CheckManager           Check = "manager"  // one manager does not work
	CheckManagers          Check = "managers" // they have no quorum, or may lose it
	CheckNames             Check = "names"
	CheckNodeSilent        Check = "node_silent"
	CheckNotForwarding     Check = "not_forwarding"
	CheckPeer              Check = "peer"
	CheckSendDenied        Check = "send_denied"
	CheckUnderlayDown      Check = "underlay_down"
)

// The checks of steps that code asks for.
const (
	CheckAddress   Check = "address"
	CheckAnswer    Check = "answer"
	CheckBridge    Check = "bridge"
	CheckDeliver   Check = "deliver"
	CheckDoubt     Check = "doubt" // the outcome is unknown, and the walk goes on; a later step may be certain
	CheckFirewall  Check = "firewall"
	CheckForward   Check = "forward"
	CheckHandshake Check = "handshake" // the client's ACK
	CheckInterface Check = "interface"
	CheckListen    Check = "listen"
	CheckLoss      Check = "loss" // some packets are lost
	CheckNeighbor  Check = "neighbor"
	CheckPass      Check = "pass"
	CheckPath      Check = "path"
	CheckPolicy    Check = "policy"
	CheckRoute     Check = "route"
	CheckRPFilter  Check = "rp_filter"
	CheckSend      Check = "send" // the fate of a real packet, if no other check names its cause
	CheckSize      Check = "size" // full-size packets
)

const insideContainer = "container_"

// Checker is a Check, or an ID that stands for the check of its findings. A string is neither, so a misspelt check does not compile.
type Checker interface{ Check() Check }

// Check implements Checker.
func (c Check) Check() Check { return c }

// Check returns the check of the cause's findings. A step may have another one.
func (id ID) Check() Check { return table()[id].Check }

// Checked is a finding or a step.
type Checked interface{ GetCheck() string }

// CheckOf returns the check of a finding or a step.
func CheckOf(r Checked) Check { return Check(r.GetCheck()) }

// HasCheck reports whether a finding or a step has one of the checks.
func HasCheck(r Checked, checks ...Checker) bool {
	return slices.ContainsFunc(checks, func(c Checker) bool { return c.Check() == CheckOf(r) })
}

// InContainer returns the check of the finding that doctor makes of a step inside a container.
func (c Check) InContainer() Check { return insideContainer + c }

// OfContainer reports whether the findings of a check are about the setup of a container.
func (c Check) OfContainer() bool { return strings.HasPrefix(string(c), insideContainer) }

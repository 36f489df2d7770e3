package facts

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// Engine is a container engine, by the name of its command.
type Engine string

// The values of Engine.
const (
	Docker Engine = "docker"
	Podman Engine = "podman"
)

// Status is what an engine says that a container does. The engines have further values, which all mean that it does not run.
type Status string

// The values of Status that the rules tell apart.
const (
	Running    Status = "running"
	Paused     Status = "paused"
	Restarting Status = "restarting" // it has exited, and waits for its next start
	Created    Status = "created"
)

// Unhealthy is the value of ContainerState.Health after its health check has failed.
const Unhealthy = "unhealthy"

// ContainerState is what the operator has configured for a container, and what its engine has observed.
type ContainerState struct {
	Engine    Engine
	ID, Name  string
	Status    Status
	Networks  []Membership `json:",omitempty"`
	Published []Published  `json:",omitempty"` // the ports that the engine forwards now

	// Inspected says that the engine has also given the following fields.
	Inspected         bool
	Hostname          string      `json:",omitempty"`
	Namespace         uint64      `json:",omitempty"` // inode; 0 = it does not run
	Joins             string      `json:",omitempty"` // the container whose network it uses
	Infra             bool        `json:",omitempty"` // it only holds the network of one of Podman's pods
	Requested         []Published `json:",omitempty"` // the ports of --publish, even if the engine does not forward them
	Health            string      `json:",omitempty"`
	Restarts          int         `json:",omitempty"` // by its restart policy
	ExitCode          int         `json:",omitempty"` // Docker resets it at each start
	OOMKilled         bool        `json:",omitempty"`
	Started, Finished time.Time   `json:",omitzero"`

	PID        int    `json:"-"`
	ResolvConf string `json:"-"` // the path on the host
}

// Membership is a container's place on a network of its engine.
type Membership struct {
	Network, NetworkID string
	MAC                string   `json:",omitempty"`
	Aliases            []string `json:",omitempty"`
	Driver             string   `json:",omitempty"` // "" = the engine has not listed the network
	Internal           bool     `json:",omitempty"`
	Masquerade         bool     `json:",omitempty"` // the engine is configured to masquerade the network's egress
}

// Runs reports whether the container has processes and a network.
func (c *ContainerState) Runs() bool { return c.Status == Running || c.Status == Paused }

// Crashed reports whether the container has stopped, and neither its program nor the operator has meant it to. c may be nil.
func (c *ContainerState) Crashed() bool {
	const killed, terminated = 137, 143 // the exit codes of a program that `docker stop` ends
	if c == nil || c.Runs() {
		return false
	}
	return c.OOMKilled || c.ExitCode != 0 && c.ExitCode != killed && c.ExitCode != terminated
}

// KeepsRestarting reports whether the container exits soon after each start, and its engine starts it again. c may be nil.
func (c *ContainerState) KeepsRestarting(now time.Time) bool {
	const stable = 10 * time.Second // after so long a run, Docker resets its delay between restarts
	if c == nil || c.Restarts < 2 {
		return false
	}
	if c.Runs() {
		return now.Sub(c.Started) < stable
	}
	aboutToStart := c.Status == Restarting || now.Sub(c.Finished) < stable // Podman has no status for that
	return aboutToStart && c.ExitCode != 0
}

// Condition says what is wrong with the container, as in "is unhealthy". It is "" if nothing is. c may be nil.
func (c *ContainerState) Condition(now time.Time) string {
	if c == nil {
		return ""
	}
	exit := fmt.Sprintf("exited with code %d", c.ExitCode)
	if c.OOMKilled {
		exit = "ran out of memory"
	}
	switch {
	case c.KeepsRestarting(now) && c.Runs():
		return fmt.Sprintf("has restarted %d times", c.Restarts)
	case c.KeepsRestarting(now):
		return fmt.Sprintf("has restarted %d times, and last %s", c.Restarts, exit)
	case c.Status == Paused:
		return "is paused"
	case c.Health == Unhealthy:
		return "is unhealthy"
	case c.Runs():
		return ""
	case c.Status == Created:
		return "has never started"
	case c.Finished.IsZero():
		return "does not run"
	}
	return fmt.Sprintf("does not run: it %s at %s", exit, c.Finished.UTC().Format("2006-01-02 15:04:05 UTC"))
}

// Logs returns the command that shows the container's output.
func (c *ContainerState) Logs() string { return string(c.Engine) + " logs " + printable.Shell(c.Name) }

// Isolated reports whether all networks of the container are internal, so that it is not meant to reach anything else. c may be nil.
func (c *ContainerState) Isolated() bool {
	return c != nil && len(c.Networks) > 0 && !slices.ContainsFunc(c.Networks, func(m Membership) bool { return !m.Internal })
}

// Answers reports whether the name server of one of its networks would give the container's address for a name.
func (c *ContainerState) Answers(name string) bool {
	same := func(own string) bool { return strings.EqualFold(own, name) }
	return same(c.Name) || slices.ContainsFunc(c.Networks, func(m Membership) bool { return slices.ContainsFunc(m.Aliases, same) })
}

// Meets reports whether two containers have a network in common.
func (c *ContainerState) Meets(other *ContainerState) bool {
	return c.Engine == other.Engine && slices.ContainsFunc(c.Networks, func(own Membership) bool {
		return slices.ContainsFunc(other.Networks, func(m Membership) bool { return m.Network == own.Network })
	})
}

// Containers are those of a host's engines. The running ones come first.
type Containers []*ContainerState

// First returns the first container that matches, or nil.
func (all Containers) First(matches func(*ContainerState) bool) *ContainerState {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i]
	}
	return nil
}

// Named returns the container with a name, or nil.
func (all Containers) Named(name string) *ContainerState {
	return all.First(func(c *ContainerState) bool { return c.Name == name })
}

// Find returns the container that a user means by a name or an ID, or nil.
func (all Containers) Find(text string) *ContainerState {
	const shortIDLen = 12
	if c := all.Named(text); c != nil {
		return c
	}
	return all.First(func(c *ContainerState) bool {
		byID := len(text) >= shortIDLen && strings.HasPrefix(c.ID, text)
		// Before 0.7.0, doctor knew Podman's containers only by their host names.
		byHostname := c.Engine == Podman && c.Runs() && c.Hostname == text
		return byID || byHostname
	})
}

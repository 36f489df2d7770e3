package dockerapi

import (
	"context"
	"slices"
)

const (
	// StackDriver is the managed plugin with which a Swarm creates networks. Docker makes the tag part of a driver's name.
	StackDriver = "overlayd:swarm"
	// StackOption is the driver option that marks the networks of StackDriver.
	StackOption = "overlayd.swarm"
)

// Swarm describes an engine's Swarm membership.
type Swarm struct {
	LocalNodeState   string // "inactive" outside a Swarm
	NodeID, NodeAddr string
	RemoteManagers   []struct{ NodeID, Addr string }
	ControlAvailable bool // it is a manager; only managers know the fields below
	Managers         int
	Cluster          struct {
		ID           string
		DataPathPort int
	}
}

// Member reports whether the engine is in a Swarm, even if that does not work at the moment.
func (s Swarm) Member() bool { return s.LocalNodeState != "" && s.LocalNodeState != "inactive" }

// Swarm returns the engine's Swarm membership. The call is expensive, because the engine runs several programs to
// answer it.
func (e Client) Swarm(ctx context.Context) (Swarm, error) {
	var info struct{ Swarm Swarm }
	err := e.Get(ctx, "/info", &info)
	return info.Swarm, err
}

// Service is a service of a Swarm.
type Service struct {
	ID   string
	Spec struct {
		Name         string
		TaskTemplate struct{ Networks []Attachment }
		Networks     []Attachment // where clients before API 1.25 put them
	}
	Endpoint struct {
		Ports []struct {
			Protocol, PublishMode     string
			TargetPort, PublishedPort uint32
		}
		VirtualIPs []struct{ NetworkID, Addr string }
		Spec       struct{ Mode string } // "vip" or "dnsrr"
	}
	UpdateStatus struct{ State string }
}

// Attachment is a network of a Service.
type Attachment struct {
	Target  string // ID
	Aliases []string
}

// Updating reports whether the Swarm is replacing the tasks of a service.
func (s *Service) Updating() bool {
	return s.UpdateStatus.State == "updating" || s.UpdateStatus.State == "rollback_started"
}

// Task is a container of a Service.
type Task struct {
	ID, ServiceID string
	Status        struct{ State string }
}

// Ended reports whether the Swarm has released the addresses of a task.
func (t *Task) Ended() bool {
	return slices.Contains([]string{"complete", "shutdown", "failed", "rejected", "remove", "orphaned"}, t.Status.State)
}

package migrate

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

type service struct {
	ID           string
	Version      struct{ Index uint64 }
	Spec         spec
	PreviousSpec *spec // what `docker service rollback` would restore
	UpdateStatus struct{ State, Message string }

	tasks []task // with ended ones, and without those of dead nodes
}

// spec holds the fields that a migration reads. Edits start from raw, so that they keep all others.
type spec struct {
	raw json.RawMessage

	Name   string
	Labels map[string]string
	Mode   struct {
		Replicated                       *struct{ Replicas int }
		Global, ReplicatedJob, GlobalJob *struct{}
	}
	TaskTemplate struct {
		ContainerSpec struct {
			Image              string
			Command, Args, Env []string
			Labels             map[string]string
			Mounts             []mount
			Configs            []struct{ ConfigID string }
			StopGracePeriod    *time.Duration
		}
		Resources     struct{ Reservations dockerapi.Resources }
		RestartPolicy struct {
			Condition   string
			MaxAttempts int // 0 = no limit
		}
		Placement struct {
			Constraints []string
			MaxReplicas int // on one node; 0 = no limit
			Platforms   []dockerapi.Platform
		}
		Networks []dockerapi.Attachment
	}
	Networks     []dockerapi.Attachment // where clients before API 1.25 put them
	UpdateConfig *updateConfig
	EndpointSpec struct {
		Mode  string
		Ports []port
	}
}

type updateConfig struct {
	Parallelism    int // 0 = all tasks at once
	Delay, Monitor time.Duration
	Order          string
}

type port struct {
	Protocol, PublishMode     string
	TargetPort, PublishedPort uint16
}

func (x port) isFixedOnHost() bool { return x.PublishMode == "host" && x.PublishedPort != 0 }

func (s *spec) UnmarshalJSON(b []byte) error {
	type fields spec
	*s = spec{raw: slices.Clone(b)}
	return json.Unmarshal(b, (*fields)(s))
}

func (s *spec) networks() []dockerapi.Attachment {
	if len(s.TaskTemplate.Networks) > 0 {
		return s.TaskTemplate.Networks
	}
	return s.Networks
}

func (s *spec) on(network string) bool { return targets(s.networks(), network) }

func targets(list []dockerapi.Attachment, network string) bool {
	return slices.ContainsFunc(list, func(at dockerapi.Attachment) bool { return at.Target == network })
}

const (
	stopFirst  = "stop-first"
	startFirst = "start-first"
)

// update returns the update settings with Docker's defaults.
func (s *spec) update() updateConfig {
	u := *cmp.Or(s.UpdateConfig, &updateConfig{Parallelism: 1})
	u.Order = cmp.Or(u.Order, stopFirst)
	return u
}

const stackLabel = "com.docker.stack.namespace"

// program returns the name of the image without its registry, folders, tag and digest.
func (s *spec) program() string {
	image, _, _ := strings.Cut(s.TaskTemplate.ContainerSpec.Image, "@")
	name, _, _ := strings.Cut(path.Base(image), ":")
	return name
}

// meshPorts returns the ports that the routing mesh serves.
func (s *spec) meshPorts() []port {
	return slices.DeleteFunc(slices.Clone(s.EndpointSpec.Ports), func(x port) bool { return x.PublishMode == "host" })
}

// holdsHostPort reports whether a task binds a fixed port of its node.
func (s *spec) holdsHostPort() bool {
	return slices.ContainsFunc(s.EndpointSpec.Ports, port.isFixedOnHost)
}

func (s *spec) reserves() bool { return s.TaskTemplate.Resources.Reservations != dockerapi.Resources{} }

func (s *spec) isJob() bool { return s.Mode.ReplicatedJob != nil || s.Mode.GlobalJob != nil }

// hasRestartLimit reports whether the Swarm may give up on a task that fails.
func (s *spec) hasRestartLimit() bool {
	policy := s.TaskTemplate.RestartPolicy
	return policy.Condition == "none" || policy.MaxAttempts > 0
}

func (s *spec) stack() string { return s.Labels[stackLabel] }

type task struct {
	ID, ServiceID, NodeID, DesiredState string
	Slot                                int
	CreatedAt                           time.Time
	Spec                                struct {
		ContainerSpec         json.RawMessage
		Networks              []dockerapi.Attachment
		NetworkAttachmentSpec struct{ ContainerID string }
	}
	Status struct {
		Timestamp       time.Time
		State, Err      string
		ContainerStatus struct{ ContainerID string }
	}
	NetworksAttachments []taskAttachment
}

type taskAttachment struct {
	Network   struct{ ID string }
	Addresses []string // with prefix lengths
}

// basics converts the task for package dockerapi, which knows what the states mean.
func (t *task) basics() dockerapi.Task {
	b := dockerapi.Task{DesiredState: t.DesiredState}
	b.Status.State = t.Status.State
	return b
}

func (t *task) ended() bool   { return t.basics().Ended() }
func (t *task) wanted() bool  { return t.basics().Wanted() }
func (t *task) serving() bool { return t.wanted() && t.basics().Running() }

// placed reports whether the task takes room on a node.
func (t *task) placed() bool { return t.wanted() && t.NodeID != "" }

// scheduled reports whether the scheduler has placed the task, or has found no node for it.
func (t *task) scheduled() bool { return t.wanted() && (!t.awaitsScheduler() || t.Status.Err != "") }

func (t *task) awaitsScheduler() bool { return t.Status.State == "new" || t.Status.State == "pending" }

// occupies reports whether a node has the task, and has not reported its end.
func (t *task) occupies() bool { return !t.ended() && !t.awaitsScheduler() }

// active reports whether the task has a container or will get one. A replaced task still has connections.
func (t *task) active() bool { return t.wanted() || t.basics().Running() }

func (t *task) on(network string) bool {
	return targets(t.Spec.Networks, network) || t.address(network).IsValid()
}

func (t *task) address(network string) netip.Addr {
	for _, at := range t.NetworksAttachments {
		if p, err := netip.ParsePrefix(cmp.Or(at.Addresses...)); err == nil && at.Network.ID == network {
			return p.Addr()
		}
	}
	return netip.Addr{}
}

func (s *service) count(matches func(*task) bool) (n int) {
	for i := range s.tasks {
		if matches(&s.tasks[i]) {
			n++
		}
	}
	return n
}

func (s *service) placedOn(node string) int {
	return s.count(func(t *task) bool { return t.placed() && t.NodeID == node })
}

// placedBySlot returns the tasks that have a node, in the order of their slots.
func (s *service) placedBySlot() []task {
	tasks := slices.DeleteFunc(slices.Clone(s.tasks), func(t task) bool { return !t.placed() })
	slices.SortStableFunc(tasks, func(a, b task) int { return a.Slot - b.Slot })
	return tasks
}

// mode returns the Mode of a Service.
func (s *service) mode(isJob bool) string {
	switch {
	case isJob:
		return "job"
	case s.Spec.Mode.Global != nil:
		return "global"
	}
	return "replicated"
}

// hasTaskOn and hasTaskOff consider only active tasks.
func (s *service) hasTaskOn(network string) bool {
	return s.count(func(t *task) bool { return t.active() && t.on(network) }) > 0
}

func (s *service) hasTaskOff(network string) bool {
	return s.count(func(t *task) bool { return t.active() && !t.on(network) }) > 0
}

func (s *service) uses(network string) bool { return s.Spec.on(network) || s.hasTaskOn(network) }

func (s *service) replicas() int {
	if r := s.Spec.Mode.Replicated; r != nil {
		return r.Replicas
	}
	return s.count((*task).wanted)
}

// job reports whether an update would repeat finished work. That includes a service that has run once and does not restart.
func (s *service) job() bool {
	if s.Spec.isJob() {
		return true
	}
	alwaysRestarts := cmp.Or(s.Spec.TaskTemplate.RestartPolicy.Condition, "any") == "any"
	if alwaysRestarts || s.count((*task).active) > 0 {
		return false
	}
	if s.Spec.Mode.Global != nil { // it has no number of replicas that would show a failed run as a fault
		return s.count((*task).ended) > 0
	}
	return s.replicas() > 0 && s.count(func(t *task) bool { return t.Status.State == "complete" }) > 0
}

// interrupted reports whether an update stops all tasks at once.
func (s *service) interrupted() bool {
	u, n := s.Spec.update(), s.replicas()
	return n > 0 && u.Order == stopFirst && (u.Parallelism == 0 || u.Parallelism >= n)
}

func (s *service) updating() bool {
	return s.UpdateStatus.State == "updating" || s.UpdateStatus.State == "rollback_started"
}

func (s *service) paused() bool { return strings.HasSuffix(s.UpdateStatus.State, "paused") }

// unsettled says why the service is not at rest with all its tasks running.
func (s *service) unsettled() error {
	running, want := s.count((*task).serving), s.replicas()
	switch {
	case s.paused() && (running < want || s.hasOlderTasks()): // an update stays paused after its failed task has recovered
		return errors.New("its update is paused" + s.lastFailure())
	case running < want:
		return fmt.Errorf("%d of its %d tasks run%s", running, want, s.lastFailure())
	case s.updating():
		return errors.New("its update is in progress")
	}
	return nil
}

// hasOlderTasks reports whether a task runs with another image or other settings than a new one would get.
func (s *service) hasOlderTasks() bool {
	want := s.Spec.document().object("TaskTemplate")["ContainerSpec"]
	return s.count(func(t *task) bool {
		have := (&spec{raw: t.Spec.ContainerSpec}).document()
		return t.wanted() && want != nil && !reflect.DeepEqual(want, map[string]any(have))
	}) > 0
}

// lastFailure returns the newest error of a task in parentheses, or "".
func (s *service) lastFailure() (text string) {
	var newest time.Time
	for _, t := range s.tasks {
		if t.Status.Err != "" && !t.Status.Timestamp.Before(newest) {
			newest, text = t.Status.Timestamp, " (last error: "+t.Status.Err+")"
		}
	}
	return text
}

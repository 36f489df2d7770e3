package migrate

import (
	"fmt"
	"slices"
	"strings"
)

// addedConstraints holds the constraints with which 0.5.0 kept a service on its nodes, separated by commas. It is a stored format.
const addedConstraints = "overlayd.v1.added-constraints"

type mount struct {
	Type, Source  string
	Target        string
	ReadOnly      bool
	VolumeOptions struct {
		DriverConfig struct {
			Name    string
			Options map[string]string
		}
	}
}

// systemFolders hold sockets, devices and settings, which each node has.
var systemFolders = []string{"/dev", "/etc/localtime", "/etc/timezone", "/proc", "/run", "/sys", "/var/run"}

// holdsLocalData reports whether a task may write something to the mount that its successor needs.
func (m mount) holdsLocalData() bool { return m.isLocal() && !m.ReadOnly }

func (m mount) isAnonymous() bool { return m.Type == "volume" && m.Source == "" }

// isLocal reports whether the mount may have other contents on another node.
func (m mount) isLocal() bool {
	if m.Source == "" { // it ends with its task
		return false
	}
	if m.Type == "bind" {
		return !slices.ContainsFunc(systemFolders, func(folder string) bool { return strings.HasPrefix(m.Source+"/", folder+"/") })
	}
	driver := m.VolumeOptions.DriverConfig
	byPlugin := driver.Name != "" && driver.Name != "local"
	remote := slices.Contains([]string{"nfs", "nfs4", "cifs", "ceph", "glusterfs"}, driver.Options["type"])
	return (m.Type == "volume" || m.Type == "") && !byPlugin && !remote
}

func (s *spec) writesLocalData() bool {
	return slices.ContainsFunc(s.TaskTemplate.ContainerSpec.Mounts, mount.holdsLocalData)
}

// hasDataBySlot reports whether the name of a volume or folder has the number of its task's slot.
func (s *spec) hasDataBySlot() bool {
	return slices.ContainsFunc(s.TaskTemplate.ContainerSpec.Mounts, func(m mount) bool {
		return m.holdsLocalData() && strings.Contains(m.Source, ".Task.Slot")
	})
}

// localMounts describes the mounts of a service that differ between nodes.
func localMounts(s *spec) (out []string) {
	for _, m := range s.TaskTemplate.ContainerSpec.Mounts {
		switch {
		case !m.isLocal():
		case m.Type == "bind":
			out = append(out, "the folder "+m.Source)
		default:
			out = append(out, "the volume "+m.Source)
		}
	}
	return out
}

// needsSpareNode reports whether an update has to start a task on another node than its predecessor's. A hold would stall it.
func (s *service) needsSpareNode() bool {
	if s.Spec.update().Order != startFirst {
		return false
	}
	limit := s.Spec.TaskTemplate.Placement.MaxReplicas
	nodesAreFull := limit > 0 && s.replicas() >= limit*len(s.nodes())
	return s.Spec.holdsHostPort() || nodesAreFull
}

// homes returns the nodes on which a service has local mounts or a host port. A global service stays on its nodes by itself.
func (s *service) homes() []string {
	if s.job() || s.Spec.Mode.Replicated == nil {
		return nil
	}
	if s.Spec.writesLocalData() {
		return s.nodes()
	}
	if s.needsSpareNode() { // each of its updates changes the nodes, so all have its files and get its clients
		return nil
	}
	if s.Spec.holdsHostPort() || len(localMounts(&s.Spec)) > 0 {
		return s.nodes()
	}
	return nil
}

// needsEachHome is false for a service that only reads its mounts, for which any of its homes will do.
func (s *service) needsEachHome() bool { return s.Spec.writesLocalData() || s.Spec.holdsHostPort() }

// nodes returns the sorted IDs of the nodes that have a wanted task.
func (s *service) nodes() (nodes []string) {
	for _, t := range s.tasks {
		if t.placed() {
			nodes = append(nodes, t.NodeID)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// heldOn returns the nodes to which a rolling update confines the new tasks of a service, or nil.
func (s *service) heldOn() []string {
	if s.needsSpareNode() {
		return nil
	}
	return s.homes()
}

// planRelease covers the services that no other step restarts.
func (p *planner) planRelease() {
	var steps []Step
	for _, s := range p.affected {
		restarts := slices.ContainsFunc(p.out.Steps, func(step Step) bool { return step.service == s && step.moved != nil })
		if s.Spec.Labels[addedConstraints] != "" && !restarts {
			steps = append(steps, Step{Name: s.Spec.Name, service: s, edit: release})
		}
	}
	p.add(Release, steps)
}

// ownConstraints returns the constraints that the operator has set.
func (s *spec) ownConstraints() []string {
	left := slices.Clone(s.TaskTemplate.Placement.Constraints)
	for _, added := range append(strings.Split(s.Labels[addedConstraints], ","), nowhere) {
		if i := slices.Index(left, added); i >= 0 {
			left = slices.Delete(left, i, i+1)
		}
	}
	return left
}

// release removes the constraints that 0.5.0 has added.
func release(s *spec, d document) {
	if s.Labels[addedConstraints] == "" {
		return
	}
	delete(d.object("Labels"), addedConstraints)
	placement := d.object("TaskTemplate").object("Placement")
	placement["Constraints"] = s.ownConstraints()
	if len(s.ownConstraints()) == 0 {
		delete(placement, "Constraints")
	}
}

func (p *planner) compareData() {
	for _, s := range p.affected {
		homes := s.homes()
		if len(homes) == 0 || !p.onSource(s) {
			continue
		}
		name, mounts := s.Spec.Name, localMounts(&s.Spec)
		if s.Spec.holdsHostPort() && !s.needsSpareNode() {
			p.keeps(portsKind, name, fmt.Sprintf("%s has its host ports on %s", name, p.hostnames(homes)))
		}
		if len(mounts) == 0 {
			continue
		}
		holds := fmt.Sprintf("%s has %s on %s", name, strings.Join(mounts, " and "), p.hostnames(homes))
		useStopFirst := "run `docker service update --update-order stop-first " + name + "`"
		switch {
		case s.needsSpareNode():
			p.changes(dataKind, name, holds, "its host port or its limit of replicas sends a start-first update to another node",
				useStopFirst)
		case len(homes) == 1, !s.Spec.writesLocalData():
			p.keeps(dataKind, name, holds)
		case s.Spec.hasDataBySlot():
			p.changes(dataKind, name, holds, "an update may give a slot another of these nodes, without its data",
				"run each slot as a service with a constraint")
		case s.Spec.update().Order == startFirst:
			p.changes(dataKind, name, holds, "a start-first update may leave one of these nodes without a task", useStopFirst)
		default: // a node that has just lost its task has the fewest, and gets the next
			p.keeps(dataKind, name, holds)
		}
	}
}

// warnOfAnonymousVolumes does not refuse, because no order of steps keeps such a volume, and most are caches.
func (p *planner) warnOfAnonymousVolumes(s *service) {
	if s.job() {
		return
	}
	for _, m := range s.Spec.TaskTemplate.ContainerSpec.Mounts {
		if m.isAnonymous() {
			p.warn("The volume of %s at %s has no name, so each new task gets an empty one. Copy what you need from it first.",
				s.Spec.Name, m.Target)
		}
	}
}

// hostnames lists nodes by their names.
func (s *snapshot) hostnames(ids []string) string {
	var names []string
	for _, n := range s.nodes {
		if slices.Contains(ids, n.ID) {
			names = append(names, n.Description.Hostname)
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

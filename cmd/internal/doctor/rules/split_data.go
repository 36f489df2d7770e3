package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(stored, withDaemon(splitData))

// splitData reports a name that leads to containers with separate local data, as when one Compose file runs on two hosts.
func splitData(s *facts.Snapshot, d *facts.Daemon, r *report) {
	for _, shared := range d.SharedNames {
		if len(shared.Names) == 0 { // a damaged file
			continue
		}
		var holders, unread []facts.DataContainer
		var own []string
		for _, c := range shared.Containers {
			if len(c.Volumes) > 0 {
				holders = append(holders, c)
			}
			if c.Unread != "" {
				unread = append(unread, c)
			}
			if c.Node == s.Node {
				own = append(own, c.Name)
			}
		}
		a := args{
			"name": shared.Names[0], "also": list(shared.Names[1:]), "network": shared.Network,
			"containers": holdersText(holders), "unread": unreadText(unread),
		}
		switch kept, copies := separateCopies(holders); {
		case len(copies) > 0:
			a["kept"], a["commands"] = containerOnNode(kept), stopCommands(copies)
			r.add(cause.SplitData.With(a), own...).Network = shared.Network
		case len(unread) == 0 || len(shared.Containers) < 2:
		case len(holders) > 0:
			r.add(cause.SplitDataUnread.With(a), own...).Network = shared.Network
		default: // most replicas have no data, so without any sign of it this is no finding
			r.note("Left out: whether the name %s on network %s leads to separate data. The volumes of %s are unknown.",
				shared.Names[0], shared.Network, unreadText(unread))
		}
	}
}

// separateCopies returns the first container whose data differs from that of others, and those others.
func separateCopies(holders []facts.DataContainer) (kept facts.DataContainer, copies []facts.DataContainer) {
	for _, kept := range holders {
		for _, c := range holders {
			if hasOwnVolume(kept, c) && hasOwnVolume(c, kept) {
				copies = append(copies, c)
			}
		}
		if len(copies) > 0 {
			return kept, copies
		}
	}
	return facts.DataContainer{}, nil
}

// hasOwnVolume reports whether c has a volume that the other container lacks. Equal names on two hosts are two volumes.
func hasOwnVolume(c, other facts.DataContainer) bool {
	return c.Node != other.Node || slices.ContainsFunc(c.Volumes, func(v facts.LocalVolume) bool {
		return !slices.ContainsFunc(other.Volumes, func(w facts.LocalVolume) bool {
			return cmp.Or(v.Folder, v.Name) == cmp.Or(w.Folder, w.Name)
		})
	})
}

// stopCommands words for each node how to take its containers out of the name.
func stopCommands(copies []facts.DataContainer) string {
	var byNode ordered[string, string]
	for _, c := range copies {
		byNode.add(c.Node, stopCommand(c))
	}
	var steps []string
	for node, commands := range byNode.all {
		steps = append(steps, fmt.Sprintf("on %s run `%s`", printable.Line(node), strings.Join(commands, "; ")))
	}
	return strings.Join(steps, ", ")
}

func stopCommand(c facts.DataContainer) string {
	name := printable.Shell(c.Name)
	switch {
	case c.AutoRemove: // stopping it would delete it, and its anonymous volumes
		return "docker network disconnect " + printable.Shell(c.DockerNetwork) + " " + name
	case c.Restarts:
		return "docker update --restart=unless-stopped " + name + "; docker stop " + name
	}
	return "docker stop " + name
}

func containerOnNode(c facts.DataContainer) string { return printable.Line(c.Name + " on " + c.Node) }

func holdersText(holders []facts.DataContainer) string {
	var out []string
	for _, c := range holders {
		var volumes []string
		for _, v := range c.Volumes {
			volumes = append(volumes, printable.Line(volumeText(v)+" at "+v.Target))
		}
		out = append(out, containerOnNode(c)+" ("+printable.List(volumes)+")")
	}
	return printable.List(out)
}

func volumeText(v facts.LocalVolume) string {
	const shortID = 12
	switch {
	case v.Anonymous:
		return "anonymous volume " + v.Name[:min(len(v.Name), shortID)]
	case v.Name != "":
		return "volume " + v.Name
	}
	return "folder " + v.Folder
}

func unreadText(unread []facts.DataContainer) string {
	var out []string
	for _, c := range unread {
		out = append(out, containerOnNode(c)+" ("+printable.Line(c.Unread)+")")
	}
	return printable.List(out)
}

package evidence

import (
	"slices"
	"time"

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// lister saves the scan for namespaces while the host does not change. Only a device can connect a namespace to the host, and the
// kernel announces devices.
type lister struct {
	scan    func() []Namespace
	changes *rtnl.Changes

	last    []Namespace
	scanned time.Time
	settled bool // the last scan has confirmed the one before it; a container gets its name and its process after its device
}

// list returns nil if no scan was needed, or if it has failed. swept is the number of namespaces that the caller still follows.
func (l *lister) list(now time.Time, swept int) []Namespace {
	missed := l.last != nil && swept != len(l.last)
	changed := l.changes.Take() || missed || slices.ContainsFunc(l.last, lostFile)
	if l.settled && !changed && now.Sub(l.scanned) < maxListAge {
		return nil
	}
	found := l.scan()
	l.settled = found != nil && !changed && slices.Equal(found, l.last)
	l.last, l.scanned = found, now
	return found
}

// lostFile reports whether a namespace's path no longer leads to it, such as after the exit of one of its processes.
func lostFile(ns Namespace) bool { return ns.Path != "" && nsfile.Inode(ns.Path) != ns.Inode }

package volumes

import (
	"path"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// mount is an entry of a container's Mounts, with what engine.go adds.
type mount struct {
	Type, Name, Driver  string
	Source, Destination string
	RW                  bool

	declared   bool              // the image has a VOLUME at Destination
	options    map[string]string // of a volume
	filesystem string            // of a folder of the host
	isFile     bool              // that path is a socket, a device or a single file
}

// scratchFolders hold sockets, devices, logs and caches, of which each replica has its own.
var scratchFolders = []string{"/dev", "/proc", "/run", "/sys", "/tmp", "/var/cache", "/var/log", "/var/run", "/var/tmp"}

// notOnDisk lists the filesystems that are in memory, or that several hosts can share.
var notOnDisk = []string{
	"ramfs", "tmpfs", "9p", "beegfs", "ceph", "cifs", "gfs2", "glusterfs", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3", "virtiofs",
	"fuse.ceph-fuse", "fuse.glusterfs", "fuse.juicefs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs",
}

// generatedName matches the names that Docker gives to anonymous volumes. Engines before 23 mark them in no other way.
var generatedName = lazyregexp.MustCompile(`^[0-9a-f]{64}$`)

// holdsLocalData reports whether a container keeps data in the mount that other hosts do not see.
func (m mount) holdsLocalData() bool {
	// Nobody has named these. They are often source code or node_modules, unless the image says that its data is there.
	if m.isUnnamed() && !m.declared {
		return false
	}
	elsewhere := slices.Contains(notOnDisk, m.options["type"]) || slices.Contains(notOnDisk, m.filesystem)
	return m.isCandidate() && !elsewhere && !m.isFile
}

// isCandidate is the part of holdsLocalData for which the engine's list of containers is enough.
func (m mount) isCandidate() bool {
	ofHost := m.Type == "bind" || m.Type == "volume" && m.Driver == "local"
	isScratch := slices.ContainsFunc(scratchFolders, func(folder string) bool { return strings.HasPrefix(m.Destination+"/", folder+"/") })
	return m.RW && ofHost && !isScratch
}

func (m mount) isAnonymous() bool { return generatedName.MatchString(m.Name) }

func (m mount) isUnnamed() bool { return m.Type == "bind" || m.isAnonymous() }

// folder returns the path on the host that the user has chosen, or "".
func (m mount) folder() string {
	if m.Type == "bind" {
		return path.Clean(m.Source)
	}
	flags := strings.Split(m.options["o"], ",")
	if slices.Contains(flags, "bind") || slices.Contains(flags, "rbind") {
		return path.Clean(m.options["device"])
	}
	return ""
}

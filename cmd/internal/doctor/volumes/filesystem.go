package volumes

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// readFilesystem looks at a mount through a process of its container, because the daemon may not see the host's folders.
func (m *mount) readFilesystem(process string) error {
	mountinfo, err := os.ReadFile(process + "/mountinfo")
	if err != nil {
		return err
	}
	m.filesystem = filesystemAt(string(mountinfo), m.Destination)
	if m.filesystem == "" {
		return fmt.Errorf("%s/mountinfo does not list it", process)
	}
	if !m.holdsLocalData() { // a file server that is down would block the next call
		return nil
	}
	var stat unix.Statx_t
	err = unix.Statx(unix.AT_FDCWD, process+"/root"+m.Destination, unix.AT_STATX_DONT_SYNC|unix.AT_SYMLINK_NOFOLLOW, unix.STATX_TYPE, &stat)
	if err != nil {
		return err
	}
	m.isFile = stat.Mode&unix.S_IFMT != unix.S_IFDIR
	return nil
}

// filesystemAt returns the type of the topmost mount at a path, or "". See proc_pid_mountinfo(5).
func filesystemAt(mountinfo, path string) (filesystem string) {
	const mountPoint = 4
	escaped := strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`).Replace(path)
	for line := range strings.Lines(mountinfo) {
		fields := strings.Split(line, " ")
		separator := slices.Index(fields, "-")
		if separator > mountPoint && separator+1 < len(fields) && fields[mountPoint] == escaped {
			filesystem = fields[separator+1]
		}
	}
	return filesystem
}

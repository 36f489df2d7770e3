package userns

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// mountPrivate gives the space its own /proc, /run and /etc.
func mountPrivate() error {
	if err := unix.Mount("", "/", "", unix.MS_SLAVE|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("detach the mounts: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	// The machine's own overlayd and Docker are not the lab's, nor is a lesson in whose shell it starts.
	// nscd would answer for names from the machine's /etc/hosts.
	if err := shadow("/run", "netns", "overlayd", "learn", "docker", "nscd", "xtables.lock"); err != nil {
		return err
	}
	if err := shadow("/etc", "netns", "overlayd"); err != nil {
		return err
	}
	return errors.Join(os.Mkdir(ownDir, 0o755), os.Mkdir("/run/netns", 0o755), os.Mkdir("/etc/netns", 0o755))
}

// shadow covers a directory with a tmpfs and remounts its entries, except those with a hidden prefix. overlayfs would
// be simpler, but rejects a directory that contains mounts, such as /etc in a container.
func shadow(dir string, hidden ...string) error {
	old, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer old.Close()
	entries, err := old.ReadDir(-1)
	if err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", dir, err)
	}
	for _, e := range entries {
		if slices.ContainsFunc(hidden, func(prefix string) bool { return strings.HasPrefix(e.Name(), prefix) }) {
			continue
		}
		target := filepath.Join(dir, e.Name())
		// An entry may have gone meanwhile, or be closed to this user.
		if err := restore(fmt.Sprintf("/proc/self/fd/%d/%s", old.Fd(), e.Name()), target, e.Type()); err != nil {
			_ = os.Remove(target)
			if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.EACCES) {
				return fmt.Errorf("mount %s: %w", target, err)
			}
		}
	}
	return nil
}

func restore(source, target string, kind fs.FileMode) (err error) {
	switch {
	case kind&fs.ModeSymlink != 0:
		to, err := os.Readlink(source)
		if err != nil {
			return err
		}
		return os.Symlink(to, target)
	case kind.IsDir():
		err = os.Mkdir(target, 0o755)
	default:
		err = os.WriteFile(target, nil, 0o644)
	}
	if err != nil {
		return err
	}
	return unix.Mount(source, target, "", unix.MS_BIND|unix.MS_REC, "")
}

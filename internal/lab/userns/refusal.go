package userns

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// refusal adds the fix to an error of creating a space. setting returns a sysctl, or "" if the kernel lacks it.
func refusal(setting func(name string) string, err error) error {
	var fix string
	switch {
	case errors.Is(err, unix.ENOSPC):
		fix = "the limit on namespaces is 0 or reached. An administrator raises it with `sysctl -w user.max_user_namespaces=15000`, " +
			"and likewise max_mnt_namespaces, max_pid_namespaces and max_net_namespaces"
	case !errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("create the lab's namespaces: %w", err)
	case setting("kernel/unprivileged_userns_clone") == "0":
		fix = "only root may create user namespaces. An administrator allows them with `sysctl -w kernel.unprivileged_userns_clone=1`"
	case setting("kernel/apparmor_restrict_unprivileged_userns") == "1":
		fix = "AppArmor restricts user namespaces. An administrator installs the profile in docs/labs.md, " +
			"or runs `sysctl -w kernel.apparmor_restrict_unprivileged_userns=0`"
	default:
		fix = "a container, a chroot or a security policy forbids user namespaces. " +
			"An administrator has to allow them; in Docker, use the options in .devcontainer/devcontainer.json"
	}
	return fmt.Errorf("create the lab's namespaces: %w: %s", err, fix)
}

package testbed

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// ErrNotPermitted says that this process may not make network namespaces.
var ErrNotPermitted = errors.New("not permitted to make network namespaces: run as root")

// checkRights checks that this process has the privileges to build the lab.
func checkRights(sc *Scenario) error {
	header, caps := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if unix.Capget(&header, &caps[0]) != nil || caps[0].Effective&(1<<unix.CAP_SYS_ADMIN) == 0 {
		return ErrNotPermitted
	}
	if !sc.needsOverlayd() {
		return nil
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	switch {
	case err == nil:
		return unix.Close(fd)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("overlayd needs TAP devices: open /dev/net/tun: %w: an administrator allows it with `chmod 666 /dev/net/tun`, "+
			"the default of most distributions; a container needs --device /dev/net/tun", err)
	}
	return fmt.Errorf("overlayd needs TAP devices: open /dev/net/tun: %w: an administrator loads the driver with `modprobe tun`; "+
		"a container needs --device /dev/net/tun", err)
}

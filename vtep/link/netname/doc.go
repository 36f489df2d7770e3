// Package netname gives names to network namespaces, as `ip netns` does.
//
// A named network namespace is bind-mounted on a file in /run/netns, and lasts as long as that mount. A service manager
// or `ip netns exec` may give the daemon a private mount namespace. Mounts made there would vanish at exit, along with
// all container interfaces. So the package mounts names in a longer-lived mount namespace that shares /run/netns, if
// one exists. It tries PID 1, then this process's ancestors, then any other process, skipping slave-only mounts. The
// mounts propagate from there.
//
// All functions are safe for concurrent use. The package imports nothing of vtep.
package netname

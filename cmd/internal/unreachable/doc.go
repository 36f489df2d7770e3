// Package unreachable keeps packets for encrypted subnets off the host's default route.
//
// The host has a route into a network only while it has an interface there. Without one, it would send packets for
// that subnet to its default gateway, in clear text. So each address family that has an encrypted subnet gets two
// rules just before the main table:
//
//	32765: from all lookup main suppress_prefixlength 1 proto 111
//	32765: from all lookup 110999 proto 111
//
// The first rule lets every route of the main table win, except a default route and the two halves of one that VPN
// clients install. Table 110999 has an unreachable route for each subnet. Routes in the main table would be simpler,
// but they would hide less specific routes of the host, and overlap checks would find them: those of Docker, and those
// of an older overlayd after a downgrade.
//
// Reserve does want Docker's check to find its routes, so these are in the main table.
//
// The rules and routes outlive the process. Functions act in the network namespace of the calling thread. The package
// starts no goroutines and imports nothing of this module. Linux only.
package unreachable

//go:build linux

package vtep

import (
	"errors"

	"github.com/overlayd/overlayd/vtep/hostrules"
	"github.com/overlayd/overlayd/vtep/internal/hooks"
	"github.com/overlayd/overlayd/vtep/internal/routed"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/nat"
)

// Uninstall removes what VTEPs leave on this host when they end, so that containers can go on: the sandboxes of networks with
// the interfaces of their containers, the BPF programs, IP forwarding that only they needed, and the nftables rules.
// No VTEP may run on the host.
func Uninstall() error {
	host, err := link.NamespaceID()
	if err != nil {
		return err
	}
	_, err = (&sandbox.Host{Namespace: host}).RemoveOrphans(nil)
	errs := []error{err, routed.RemoveOrphans(nil)}
	for _, remove := range []func() error{hooks.RemoveLeftovers, link.ReturnForwarding, nat.Remove, hostrules.Delete} {
		// A kernel without nftables holds no rules.
		if err := remove(); err != nil && !nat.Unsupported(err) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// RemoveFastPath removes the BPF programs and relays that a VTEP has left on this host, so the host forwards nothing until one
// runs again. Containers keep their interfaces. Those of a VTEP that runs stay.
func RemoveFastPath() error { return hooks.RemoveLeftovers() }

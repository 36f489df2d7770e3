//go:build linux

package benchhost

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netns"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Namespace is a network namespace without a name.
type Namespace struct{ handle netns.NsHandle }

// NewNamespace creates a namespace without IPv6, whose bridges bypass netfilter.
func NewNamespace() (*Namespace, error) {
	n := &Namespace{handle: netns.None()}
	err := osthread.Disposable(func() error {
		fd, err := osthread.OpenNewNetwork()
		if err != nil {
			return err
		}
		n.handle = netns.NsHandle(fd)
		sysctls := map[string]string{
			"bridge/bridge-nf-call-iptables":  "0",
			"bridge/bridge-nf-call-arptables": "0",
			"ipv6/conf/all/disable_ipv6":      "1",
		}
		for name, value := range sysctls {
			// The kernel may lack br_netfilter or IPv6.
			if err := sysctl.Write("net/"+name, value); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create a network namespace: %w", err), n.Close())
	}
	return n, nil
}

// Do calls f on a thread in the namespace. A nil Namespace is that of the caller.
func (n *Namespace) Do(f func() error) error {
	if n == nil {
		return f()
	}
	return osthread.Disposable(func() error {
		if err := osthread.EnterNetwork(int(n.handle)); err != nil {
			return fmt.Errorf("enter a network namespace: %w", err)
		}
		return f()
	})
}

// FD returns the descriptor of the namespace.
func (n *Namespace) FD() int { return int(n.handle) }

// Close releases the namespace. It accepts nil.
func (n *Namespace) Close() error {
	if n == nil || !n.handle.IsOpen() {
		return nil
	}
	return n.handle.Close()
}

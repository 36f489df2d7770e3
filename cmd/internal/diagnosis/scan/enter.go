package scan

import (
	"fmt"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/vtep/link"
)

// Exists reports whether a namespace can still be entered.
func Exists(n *facts.Namespace) bool { return n.Role == facts.Host || nsfile.Inode(n.Path) == n.Inode }

// Enter calls f on a thread in a namespace.
func Enter(n *facts.Namespace, f func() error) error {
	if n.Role == facts.Host {
		return f()
	}
	ns, err := link.OpenNamespace(n.Path)
	if err != nil {
		return err
	}
	defer ns.Close()
	if id, err := ns.Identity(); err != nil || id.Inode != n.Inode { // a process ID may have been reused
		return fmt.Errorf("the network namespace of %s is gone", n.Title())
	}
	return ns.Do(f)
}

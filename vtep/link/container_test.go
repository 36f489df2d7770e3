//go:build linux

package link

import (
	"net"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A new interface brings lo up. A repair leaves it as the container has set it.
func TestNewInterfaceSetsLoopbackUp(t *testing.T) {
	linktest.Enter(t)
	s, _ := open(t, newVNI(), 1<<43)
	name := linktest.Named(t, "container")
	c, err := OpenNamespace(name)
	linktest.Must(t, err)
	defer c.Close()
	for _, isNew := range []bool{true, false} {
		linktest.In(t, name, func() { linktest.Must(t, SetDown("lo")) })
		_, err := s.Connect(c, Veth{ID: "web", MAC: addr.MAC{2, 5: 1}, MTU: 1450}, true)
		linktest.Must(t, err)
		linktest.In(t, name, func() {
			if up := linktest.Device(t, "lo").Attrs().Flags&net.FlagUp != 0; up != isNew {
				t.Errorf("the interface is new: %v; lo is up: %v", isNew, up)
			}
		})
	}
}

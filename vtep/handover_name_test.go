package vtep

import (
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A second Attach of an offered interface names none. The status keeps the name that it had.
func TestHandoverKeepsItsName(t *testing.T) {
	h := newCluster(t).hosts[0]
	a := endpoint(5, "/run/netns/"+linktest.Named(t, "tool"))
	a.Handover = true
	for _, a.Interface = range []string{"ov5", ""} {
		if got := h.must(request{Op: "attach", Name: "blue", Attach: &a}).Attached[0]; got.Interface != "ov5" {
			t.Errorf("attached with the name %q: the interface is %q", a.Interface, got.Interface)
		}
	}
}

package catalog

import (
	"fmt"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

func TestStarting(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		c := New(nil)
		expect := func(when string, want bool) {
			t.Helper()
			if c.Starting("blue") != want || c.Starting("red") {
				t.Errorf("%s: want %v", when, want)
			}
		}
		c.Apply(Change{To: &statev1.Endpoint{Id: "host", Network: "blue", Host: true}}, Change{To: &statev1.Endpoint{Id: "spare", Network: "blue", Spare: true}})
		expect("without a container", false)
		bare := &statev1.Endpoint{Id: "e", Network: "blue"}
		c.Apply(Change{To: bare})
		expect("without names", true)
		c.Apply(Change{From: bare, To: &statev1.Endpoint{Id: "e", Network: "blue", Container: &statev1.Container{Name: "web"}}})
		expect("with names", false)
		for i := range mostStarting + 1 {
			c.Apply(Change{To: &statev1.Endpoint{Id: fmt.Sprint(i), Network: "blue"}})
		}
		expect("with many", true)
		time.Sleep(startTime + time.Millisecond)
		expect("when no names come", false)
	})
}

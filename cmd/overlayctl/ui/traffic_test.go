package ui

import (
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func TestTalksMarkDeniedPairs(t *testing.T) {
	res := &overlaydv1.GetLiveResponse{Figures: []*overlaydv1.Figures{
		{Flows: []*overlaydv1.Flow{{Client: "api", Server: "db", Rate: 900}, {Client: "web", Server: "db", Rate: 60}}},
		{Flows: []*overlaydv1.Flow{{Client: "web", Server: "db", Denied: 7, Policies: []string{"policy db"}}}},
	}}
	got := ""
	for _, x := range talks(res, nameOf) {
		got += fmt.Sprintln(x.Client, x.Sent, x.Denied, x.Policies)
	}
	if want := "web 60 7 [policy db]\napi 900 0 []\n"; got != want {
		t.Errorf("%swant\n%s", got, want)
	}
}

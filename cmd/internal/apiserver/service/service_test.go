package service

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane"
)

func TestMayAbandon(t *testing.T) {
	type servers = []controlplane.RaftServer
	var (
		self      = controlplane.RaftServer{ID: "self", Voter: true}
		voter     = controlplane.RaftServer{ID: "voter", Voter: true}
		lostVoter = controlplane.RaftServer{ID: "lost voter", Voter: true, Trouble: "it does not answer"}
		joining   = controlplane.RaftServer{ID: "joining"}
		lostJoin  = controlplane.RaftServer{ID: "lost while joining", Trouble: "it does not answer"}
	)
	for _, c := range []struct {
		name                  string
		servers               servers
		others                int
		refused, namesJoining bool
	}{
		{name: "another voter works", servers: servers{self, voter}, others: 1},
		{name: "this node has no vote", servers: servers{{ID: "self"}, lostVoter}, others: 1},
		{name: "one of two others is lost", servers: servers{self, voter, lostVoter}, others: 2, refused: true},
		{name: "the status is unavailable", others: 2, refused: true},
		{name: "the other has no vote yet", servers: servers{self, joining}, others: 1, refused: true, namesJoining: true},
		{name: "the other is lost without a vote", servers: servers{self, lostJoin}, others: 1, refused: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := mayAbandon(c.servers, "self", c.others)
			if (err != nil) != c.refused {
				t.Fatalf("the result is %v", err)
			}
			if c.refused && strings.Contains(err.Error(), "1 reachable manager that does not vote yet") != c.namesJoining {
				t.Errorf("the error is %q", err)
			}
		})
	}
}

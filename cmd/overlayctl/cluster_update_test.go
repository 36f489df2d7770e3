package main

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/apitest"
)

// The fake cluster has no SettingsService, like a daemon of 0.6.0. That would ignore the field of Init.
func TestEncryptNetworksNeedsANewDaemon(t *testing.T) {
	env := map[string]string{socketEnv: serveCluster(t, apitest.NewCluster(now, apitest.ClusterContent{}))}
	for _, c := range []struct{ command, refusal string }{
		{"init --encrypt-networks", "older release"},
		{"init", ""}, // so the first has created no cluster
		{"cluster update --encrypt-networks", "older release"},
		{"cluster update", "needs --encrypt-networks"},
		{"network create blue --encrypted=false", ""},
		{"docker setup --encrypt-networks --token OVLTKN-1-a-b 192.0.2.1", "on a manager"},
	} {
		code, _, errs := call(t.Context(), env, strings.Fields(c.command)...)
		if (code == exitOK) != (c.refusal == "") || !strings.Contains(errs, c.refusal) {
			t.Errorf("%s exits with %d: %s", c.command, code, errs)
		}
	}
}

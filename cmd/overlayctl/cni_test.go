package main

import (
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/cni/cniconf"
)

func TestUnusedCNIFlags(t *testing.T) {
	for _, tt := range []struct {
		options cniOptions
		want    string
	}{
		{cniOptions{plugin: "p", routed: routed{netns: cniconf.HostNamespace}}, ""},
		{cniOptions{routed: routed{on: true, netns: "other"}}, ""},
		{cniOptions{plugin: "p", routed: routed{on: true}}, "--plugin"},
		{cniOptions{routed: routed{netns: "other"}}, "--host-netns"},
	} {
		flag, _, _ := strings.Cut(tt.options.unusedFlag(), " ")
		if flag != tt.want {
			t.Errorf("%+v: the warning is about %q, want %q", tt.options, flag, tt.want)
		}
	}
}

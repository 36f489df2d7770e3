package kube

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/kube/cri"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestConfigFolderOfTheRuntime(t *testing.T) {
	for _, c := range []struct {
		volume, file    string
		ownsNode, wrong bool
	}{
		{"/net.d", "README", true, false},
		{"/", "README", true, true},
		{"/", "10-flannel.conflist", false, true},
		{"/", "00-multus.conf", true, false},
	} {
		root := t.TempDir()
		linktest.Must(t, os.Mkdir(root+"/net.d", 0o755), os.WriteFile(root+"/net.d/"+c.file, nil, 0o644))
		r := nodeRuntime{folders: &cri.Folders{Root: root, Config: "/net.d"}}
		ownsNode, err := r.checkConfig(root + c.volume)
		if ownsNode != c.ownsNode || (err != nil) != c.wrong {
			t.Errorf("%+v: %v, %v", c, ownsNode, err)
		}
	}
}

func TestPluginsOfTheRuntime(t *testing.T) {
	root := t.TempDir()
	for name, version := range map[string]string{"old": "1.0.0", "new": "1.1.0"} {
		script := fmt.Appendf(nil, "#!/bin/sh\necho '{\"cniVersion\": \"1.0.0\", \"supportedVersions\": [%q]}'", version)
		linktest.Must(t, os.WriteFile(root+"/"+name, script, 0o755))
	}
	linktest.Must(t, os.WriteFile(root+"/text", nil, 0o644), os.Symlink("/gone", root+"/dangling"))
	r := nodeRuntime{folders: &cri.Folders{Root: root, Plugins: []string{"/none", "/"}}, failure: syscall.EROFS, modern: map[string]bool{}}
	linktest.Must(t, r.checkPlugins([]string{"old", "new"}))
	got := fmt.Sprint(r.checkPlugins([]string{"new", "text", "dangling"}))
	if !strings.Contains(got, "plugins text, dangling (read-only") {
		t.Errorf("missing plugins give %q", got)
	}
	for plugins, want := range map[string]bool{"new": true, "new old": false, "new dangling": false} {
		if r.knowsStatus(t.Context(), strings.Fields(plugins)) != want {
			t.Errorf("CNI 1.1 for %s is not %v", plugins, want)
		}
	}
}

package cri

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

func TestSocketOf(t *testing.T) {
	for args, want := range map[string]string{
		"shim -namespace k8s.io -id 1 -address /run/k3s/containerd/containerd.sock": "/run/k3s/containerd/containerd.sock",
		"shim -namespace moby -id 1 -address /run/containerd/containerd.sock":       "",
		"shim -namespace k8s.io -address":                                           "",
		"conmon -b /run/containers":                                                 "",
	} {
		if got := socketOf(strings.Fields(args)); got != want {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
}

func TestReachStaysInTheRoot(t *testing.T) {
	f := &Folders{Root: t.TempDir()}
	for link, target := range map[string]string{"absolute": "/data/1", "relative": "absolute/bin", "up": "../../etc", "loop": "loop"} {
		err := os.Symlink(target, f.Root+"/"+link)
		if err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]string{
		"/absolute/bin": "/data/1/bin", "/relative/ptp": "/data/1/bin/ptp", "/up/cni": "/etc/cni", "/loop": "/loop", "/none/": "/none",
	} {
		if got := f.Reach(path); got != f.Root+want {
			t.Errorf("%s: got %s, want %s in the root", path, got, want)
		}
	}
}

func FuzzInfo(f *testing.F) {
	field := func(message []byte, number protowire.Number, value []byte) []byte {
		return protowire.AppendBytes(protowire.AppendTag(message, number, protowire.BytesType), value)
	}
	f.Add([]byte(`{"PluginDirs": []}`))
	f.Add([]byte{0x12, 0xff})
	f.Fuzz(func(t *testing.T, value []byte) {
		info(value, "key")
		response := field(field(nil, 1, value), 2, field(field(nil, 1, []byte("key")), 2, value))
		if !bytes.Equal(info(response, "key"), value) || info(response, "other") != nil {
			t.Errorf("wrong value in %x", response)
		}
	})
}

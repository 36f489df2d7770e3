package volumes

import (
	"strings"
	"testing"
)

const dataDir = "/var/lib/postgresql/data"

var anonymous = strings.Repeat("3f", 32)

func TestHoldsLocalData(t *testing.T) {
	bind := func(m *mount) { m.Type, m.Name, m.Driver, m.Source, m.filesystem = "bind", "", "", "/srv/data", "ext4" }
	declaredBind := func(m *mount) { bind(m); m.declared = true }
	for name, c := range map[string]struct {
		change func(*mount)
		want   bool
	}{
		"named volume":             {func(*mount) {}, true},
		"read-only":                {func(m *mount) { m.RW = false }, false},
		"tmpfs":                    {func(m *mount) { m.Type = "tmpfs" }, false},
		"volume in memory":         {func(m *mount) { m.options = map[string]string{"type": "tmpfs"} }, false},
		"other driver":             {func(m *mount) { m.Driver = "rexray/ebs" }, false},
		"NFS volume":               {func(m *mount) { m.options = map[string]string{"type": "nfs", "o": "addr=192.0.2.9"} }, false},
		"CIFS volume":              {func(m *mount) { m.options = map[string]string{"type": "cifs"} }, false},
		"volume on its own disk":   {func(m *mount) { m.options = map[string]string{"type": "xfs", "device": "/dev/sdb"} }, true},
		"volume for sockets":       {func(m *mount) { m.Destination = "/var/run/postgresql" }, false},
		"volume for logs":          {func(m *mount) { m.Destination = "/var/log" }, false},
		"only begins like /run":    {func(m *mount) { m.Destination = "/runner" }, true},
		"the image's VOLUME":       {func(m *mount) { m.Name, m.declared = anonymous, true }, true},
		"anonymous node_modules":   {func(m *mount) { m.Name = anonymous }, false},
		"folder with source code":  {bind, false},
		"folder at a VOLUME":       {declaredBind, true},
		"folder on the host's NFS": {func(m *mount) { declaredBind(m); m.filesystem = "nfs4" }, false},
		"file at a VOLUME":         {func(m *mount) { declaredBind(m); m.isFile = true }, false},
	} {
		m := mount{Type: "volume", Name: "data", Driver: "local", Destination: dataDir, RW: true}
		c.change(&m)
		if got := m.holdsLocalData(); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

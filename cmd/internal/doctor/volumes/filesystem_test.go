package volumes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const mountinfo = `1 0 0:50 / / rw,relatime - overlay overlay rw
2 1 8:1 /srv /my\040data rw,relatime shared:1 - ext4 /dev/sda1 rw
3 1 8:1 /srv/a.conf /a.conf rw - ext4 /dev/sda1 rw
4 1 8:1 /srv /files rw - ext4 /dev/sda1 rw
5 4 0:60 / /files rw - nfs4 192.0.2.9:/files rw
`

func TestReadFilesystem(t *testing.T) {
	process := t.TempDir()
	if err := os.MkdirAll(filepath.Join(process, "root", "my data"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"mountinfo": mountinfo, "root/a.conf": ""} {
		if err := os.WriteFile(filepath.Join(process, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for destination, want := range map[string]struct{ data, fails bool }{
		"/my data":  {data: true},
		"/a.conf":   {},
		"/files":    {}, // it does not exist, so a look at it would fail
		"/unlisted": {fails: true},
	} {
		m := mount{Type: "bind", Destination: destination, RW: true, declared: true}
		err := m.readFilesystem(process)
		if (err != nil) != want.fails || err == nil && m.holdsLocalData() != want.data {
			t.Errorf("%s: got %+v, %v", destination, m, err)
		}
	}
}

func FuzzFilesystemAt(f *testing.F) {
	f.Add(mountinfo, "/my data")
	f.Add("1 0 0:50 / / rw -", "/")
	f.Fuzz(func(t *testing.T, text, path string) {
		if got := filesystemAt(text, path); !strings.Contains(text, got) {
			t.Errorf("%q is not in the input", got)
		}
	})
}

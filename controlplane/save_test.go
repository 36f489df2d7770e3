package controlplane

import (
	"errors"
	"io/fs"
	"os"
	"testing"
)

func TestSaveReplica(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		h := s.host()
		file := h.dir + "/copy.pb"
		save := func() (fs.FileInfo, error) {
			t.Helper()
			if err := h.SaveReplica(); err != nil {
				t.Fatal(err)
			}
			return os.Stat(file)
		}
		if _, err := save(); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("outside a cluster: %v, want no file", err)
		}
		h.init("first")
		for i, name := range []string{"red", "green", "blue"} {
			h.propose(network(name, byte(i)))
			save()
			stored, err := ReadCopy(h.dir)
			if err != nil || len(stored.Networks()) != i+1 {
				t.Fatalf("the file has %d networks, want %d: %v", len(stored.Networks()), i+1, err)
			}
		}
		h.halt()
		h.open()
		before, _ := save()
		if after, err := save(); err != nil || !os.SameFile(before, after) {
			t.Errorf("a file that is up to date was written again: %v", err)
		}
		h.run()
		if err := h.Leave(h.ctx(), true); err != nil {
			t.Fatal(err)
		}
		if _, err := save(); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("after Leave: %v, want no file", err)
		}
	})
}

package fdstore_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/internal/supervise/fdstore/fdstoretest"
)

// some returns one descriptor n times.
func some(t *testing.T, n int) []int {
	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return slices.Repeat([]int{int(f.Fd())}, n)
}

func TestRestart(t *testing.T) {
	m := fdstoretest.New(t)
	old := m.Start(1000)
	for _, key := range []string{"2001:db8::1", "settings", "count", "invalid", "unclaimed", "closed"} {
		old.Slot(key, 1).Put(some(t, 2)...)
	}
	old.Slot("many").Put(some(t, 256)...) // more than one message takes
	old.Slot("closed", 1).Release()
	old.Restart()
	old.Slot("many").Release()
	old.Prune("")
	if names := m.Names(); len(names) != 5*2+256 || strings.Contains(strings.Join(names, ""), ":") {
		t.Fatalf("stored are %v", names)
	}

	s := m.Start(1000)
	if s.Slot("many").Len() != 256 || s.Slot("many").Take(256, nil) == nil || s.Slot("2001:db8::1", 1).Take(2, nil) == nil {
		t.Error("what fits was not passed on")
	}
	if s.Slot("settings", 2).Take(2, nil) != nil || s.Slot("count", 1).Take(3, nil) != nil ||
		s.Slot("invalid", 1).Take(2, func(int) bool { return false }) != nil {
		t.Error("what does not fit was passed on")
	}
	s.Slot("many").Put(some(t, 256)...)
	if n := len(m.Names()); n != 2*2+256 {
		t.Errorf("%d are stored before Prune", n)
	}
	s.Prune("")
	s.Slot("many").Release()
	if names := m.Names(); len(names) != 2 {
		t.Errorf("left are %v", names)
	}
}

func TestFull(t *testing.T) {
	m := fdstoretest.New(t)
	s := m.Start(6)
	s.Slot("a").Put(some(t, 3)...)
	s.Slot("b").Put(some(t, 3)...)
	if names := m.Names(); len(names) != 3 {
		t.Errorf("a group is stored in part, or over the limit: %v", names)
	}
	if p := s.Problems(); len(p) != 1 || !strings.Contains(p[0].Text, "size is 6, and 3 more") {
		t.Errorf("the problems of a full store are %v", p)
	}
	s.Slot("a").Release()
	s.Slot("b").Put(some(t, 5)...)
	if names := m.Names(); len(names) != 5 {
		t.Errorf("the room was not freed: %v", names)
	}
	s.Slot("c").Put(some(t, 1)...)
	s.Slot("last").PutLast(some(t, 1)[0])
	if names := m.Names(); len(names) != 6 || !strings.HasPrefix(names[5], "last,") {
		t.Errorf("the last place was not kept: %v", names)
	}
	if s.Slot("c").Release(); s.Problems() != nil {
		t.Errorf("all that is open is stored, but the problems are %v", s.Problems())
	}
}

// execve takes no variable of more than 128 KiB.
func TestLongNames(t *testing.T) {
	m := fdstoretest.New(t)
	s, fds := m.Start(8192), some(t, 10)
	for i := range 80 {
		s.Slot(fmt.Sprintf("%0200d", i)).Put(fds...)
	}
	if n := len("LISTEN_FDNAMES=" + strings.Join(m.Names(), ":")); n >= 128<<10 || n < 100<<10 {
		t.Errorf("the variable has %d bytes", n)
	}
}

func TestWithoutSystemd(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "")
	s, err := fdstore.Open(nil)
	if s != nil || err != nil {
		t.Fatal(s, err)
	}
	s.Slot("a").Put(0)
	s.Slot("a").Release()
	s.Prune("")
	if s.Restart(); s.Restarting() || s.Slot("a").Take(1, nil) != nil {
		t.Error("a nil store does something")
	}
}

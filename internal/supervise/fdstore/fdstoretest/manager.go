package fdstoretest

import (
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

// Manager holds descriptors as systemd does.
type Manager struct {
	t    *testing.T
	path string

	mu   sync.Mutex
	held map[int]string
}

// New returns an empty Manager.
func New(t *testing.T) *Manager {
	m := &Manager{t: t, path: filepath.Join(t.TempDir(), "notify"), held: map[int]string{}}
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: m.path})
	if err != nil {
		t.Fatal(err)
	}
	var reading sync.WaitGroup
	reading.Go(func() {
		for text, oob := make([]byte, 4096), make([]byte, 4096); ; {
			n, k, _, _, err := c.ReadMsgUnix(text, oob)
			if err != nil {
				return
			}
			var fds []int
			if messages, _ := unix.ParseSocketControlMessage(oob[:k]); len(messages) > 0 {
				fds, _ = unix.ParseUnixRights(&messages[0])
			}
			m.handle(string(text[:n]), fds)
		}
	})
	t.Cleanup(func() {
		c.Close()
		reading.Wait()
		for fd := range m.held {
			unix.Close(fd)
		}
	})
	return m
}

func (m *Manager) handle(text string, fds []int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	command, name, _ := strings.Cut(text, "\nFDNAME=")
	for _, fd := range fds {
		m.held[fd] = name
	}
	if !strings.HasPrefix(command, "FDSTORE=1") { // a removal, or a barrier, which has no name
		maps.DeleteFunc(m.held, func(fd int, n string) bool { return n == name && unix.Close(fd) == nil })
	}
}

// Names returns the name of each descriptor, after all messages so far.
func (m *Manager) Names() []string {
	s, err := fdstore.New(m.path, 1, nil, slog.Default())
	if err != nil {
		m.t.Fatal(err)
	}
	slot := s.Slot("barrier")
	slot.PutLast(0)
	slot.Remove()
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Values(m.held))
}

// Start returns the store of a new process.
func (m *Manager) Start(capacity int) *fdstore.Store {
	m.Names()
	m.mu.Lock()
	defer m.mu.Unlock()
	inherited := map[int]string{}
	for fd, name := range m.held {
		dup, err := unix.Dup(fd)
		if err != nil {
			m.t.Fatal(err)
		}
		inherited[dup] = name
	}
	s, err := fdstore.New(m.path, capacity, inherited, slog.Default())
	if err != nil {
		m.t.Fatal(err)
	}
	return s
}

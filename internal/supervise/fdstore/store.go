package fdstore

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

const (
	firstFD    = 3   // sd_listen_fds(3)
	perMessage = 253 // SCM_MAX_FD in unix(7)
	// maxNames limits the length of LISTEN_FDNAMES. execve refuses a variable over 128 KiB, so the service would never start again.
	maxNames = 120 << 10
	timeout  = 10 * time.Second // for systemd to handle a message
)

var (
	full = &health.Check{
		Level: slog.LevelWarn, Once: true, Message: "systemd's descriptor store is full; a restart will lose some packets",
		Name: "descriptor_store", Effect: "the next restart of overlayd loses packets or DNS queries of some networks",
		Remedy: "run `systemctl edit overlayd`, raise both FileDescriptorStoreMax and Environment=FDSTORE, to at most 7000, " +
			"and restart overlayd",
	}
	failed = &health.Check{Level: slog.LevelWarn, Message: "cannot update systemd's descriptor store"}
)

// Store is the descriptor store of this service.
type Store struct {
	socket     int
	systemd    string // address of its socket
	max        int
	health     *health.Tracker
	restarting atomic.Bool
	drain      atomic.Pointer[func()]

	mu         sync.Mutex
	groups     map[string]*group // by key
	refused    map[string]int    // how many descriptors found no room, by key
	fds, names int               // totals; names is in bytes
}

// group is the descriptors that systemd holds under one name. It does not keep their order.
type group struct {
	name      string
	count     int
	unclaimed []int
}

// Open returns the store, or nil if the service has none. Call it once. The capacity comes from $FDSTORE, which
// systemd sets since version 254, and the unit file before.
func Open(log *slog.Logger) (*Store, error) {
	capacity, _ := strconv.Atoi(os.Getenv("FDSTORE")) // 0 if it is not set
	names, inherited := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":"), map[int]string{}
	if os.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid()) && os.Getenv("LISTEN_FDS") == strconv.Itoa(len(names)) {
		for i, name := range names {
			inherited[firstFD+i] = name
		}
	}
	if systemd := os.Getenv("NOTIFY_SOCKET"); systemd != "" && (capacity > 0 || len(inherited) > 0) {
		return New(systemd, capacity, inherited, log)
	}
	if os.Getenv("FDSTORE") == "" && os.Getenv("SYSTEMD_EXEC_PID") == strconv.Itoa(os.Getpid()) {
		log.Warn("the unit has no descriptor store; a restart will lose packets until you install the overlayd.service of this release")
	}
	return nil, nil
}

// New returns the store behind a notification socket. inherited has the names of the descriptors that it has passed.
func New(systemd string, capacity int, inherited map[int]string, log *slog.Logger) (*Store, error) {
	s := &Store{systemd: systemd, max: capacity, health: health.New(log), groups: map[string]*group{}, refused: map[string]int{}}
	for fd, name := range inherited {
		unix.CloseOnExec(fd)
		key, _, _ := strings.Cut(name, ",")
		g := s.add(key, name, 1)
		g.unclaimed = append(g.unclaimed, fd)
	}
	var err error
	s.socket, err = unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open a socket for systemd's descriptor store: %w", err)
	}
	limit := unix.NsecToTimeval(timeout.Nanoseconds())
	return s, unix.SetsockoptTimeval(s.socket, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit)
}

// OnRestart sets the function that Restart calls.
func (s *Store) OnRestart(drain func()) {
	if s != nil {
		s.drain.Store(&drain)
	}
}

// Restart announces that another process follows this one. From now on Release leaves descriptors in the store.
func (s *Store) Restart() {
	if s == nil || s.max <= 0 {
		return
	}
	s.restarting.Store(true)
	if drain := s.drain.Load(); drain != nil {
		(*drain)()
	}
}

// Restarting reports whether Restart was called.
func (s *Store) Restarting() bool { return s != nil && s.restarting.Load() }

// Usage returns how many descriptors the store holds, and how many it can hold.
func (s *Store) Usage() (used, capacity int) {
	if s == nil {
		return 0, 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fds, s.max
}

// Unclaimed returns how many descriptors of the previous process wait under each key. The map is never nil.
func (s *Store) Unclaimed() map[string]int {
	out := map[string]int{}
	if s == nil {
		return out
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for escaped, g := range s.groups {
		if key, err := url.QueryUnescape(escaped); err == nil && g.unclaimed != nil {
			out[key] = len(g.unclaimed)
		}
	}
	return out
}

// Problems reports open descriptors that found no room in the store.
func (s *Store) Problems() []health.Problem {
	if s == nil {
		return nil
	}
	return s.health.Problems()
}

// setRefused records how many descriptors of a key found no room. s.mu is held.
func (s *Store) setRefused(key string, n int) {
	if s.refused[key] == n {
		return
	}
	s.refused[key] = n
	if n == 0 {
		delete(s.refused, key)
	}
	missing, text := 0, ""
	for _, n := range s.refused {
		missing += n
	}
	if missing > 0 {
		text = fmt.Sprintf("systemd's descriptor store is too small: its size is %d, and %d more descriptors did not fit", s.max, missing)
	}
	s.health.SetText(full, "", text, "descriptors", s.fds)
}

// Prune removes the unclaimed descriptors whose key has the prefix, unless another process follows.
func (s *Store) Prune(prefix string) {
	if s == nil || s.Restarting() {
		return
	}
	var keys []string
	s.mu.Lock()
	for key, g := range s.groups {
		if g.unclaimed != nil && strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	s.mu.Unlock()
	s.remove(keys...)
}

// Slot identifies a group of descriptors in the store.
type Slot struct {
	store     *Store
	key, name string
}

// Slot returns the place for the descriptors of key. Those of the previous process fit only if they were stored with
// the same settings, and in the network namespace of the calling thread.
func (s *Store) Slot(key string, settings ...any) Slot {
	if s == nil {
		return Slot{}
	}
	netns, _ := os.Readlink("/proc/thread-self/ns/net") // the daemon does not start without /proc
	key = url.QueryEscape(key)                          // a name is printable ASCII without a colon
	return Slot{s, key, fmt.Sprintf("%s,%x", key, crc32.ChecksumIEEE(fmt.Appendln(nil, netns, settings)))}
}

// Len returns how many descriptors of the previous process wait in the slot.
func (s Slot) Len() int {
	if s.store == nil {
		return 0
	}
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	if g := s.store.groups[s.key]; g != nil && g.name == s.name {
		return len(g.unclaimed)
	}
	return 0
}

// Take returns the n descriptors of the previous process, in any order. They stay in the store. If they do not fit, or
// valid refuses one, Take removes them and returns nil, so that the caller can open new ones. valid may be nil.
func (s Slot) Take(n int, valid func(fd int) bool) (fds []int) {
	if s.store == nil {
		return nil
	}
	s.store.mu.Lock()
	if g := s.store.groups[s.key]; g != nil && g.name == s.name && len(g.unclaimed) == n &&
		!slices.ContainsFunc(g.unclaimed, func(fd int) bool { return valid != nil && !valid(fd) }) {
		fds, g.unclaimed = g.unclaimed, nil
	}
	s.store.mu.Unlock()
	if fds == nil {
		s.Remove()
	}
	return fds
}

// Put stores descriptors, unless the slot is occupied or the store is full. The caller still owns them.
func (s Slot) Put(fds ...int) { s.put(1, fds) }

// PutLast is like Put, but may use the one entry that is reserved when the store is full.
func (s Slot) PutLast(fd int) { s.put(0, []int{fd}) }

// PutFiles is Put for files and sockets. They are stored only while the store is less than 1/share full.
func (s Slot) PutFiles(share int, files ...syscall.Conn) {
	var fds []int
	for _, f := range files {
		if raw, err := f.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { fds = append(fds, int(fd)) }) // fails only if f is closed
		}
	}
	s.put(share, fds)
}

func (s Slot) put(share int, fds []int) {
	st := s.store
	if st == nil || st.max <= 0 || len(fds) == 0 {
		return
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	switch {
	case st.groups[s.key] != nil:
	case share == 0, st.fds+len(fds) < st.max/share && st.names+len(fds)*(len(s.name)+1) <= maxNames/share:
		st.add(s.key, s.name, len(fds))
		st.setRefused(s.key, 0)
		for part := range slices.Chunk(fds, perMessage) {
			// Without FDPOLL=0, systemd drops a socket at its first ICMP error.
			st.health.Set(failed, "", st.send("FDSTORE=1\nFDPOLL=0\nFDNAME="+s.name, part...))
		}
	case share == 1:
		st.setRefused(s.key, len(fds))
	}
}

// Stored reports whether the store has descriptors in the slot.
func (s Slot) Stored() bool {
	if s.store == nil {
		return false
	}
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	return s.store.groups[s.key] != nil
}

// Release removes the descriptors from the store, unless another process follows.
func (s Slot) Release() {
	if !s.store.Restarting() {
		s.Remove()
	}
}

// Remove removes the descriptors from the store.
func (s Slot) Remove() {
	if s.store != nil {
		s.store.remove(s.key)
	}
}

// add counts n more descriptors. s.mu is held.
func (s *Store) add(key, name string, n int) *group {
	if s.groups[key] == nil {
		s.groups[key] = &group{name: name}
	}
	s.groups[key].count += n
	s.fds, s.names = s.fds+n, s.names+n*(len(name)+1)
	return s.groups[key]
}

// remove waits until systemd has closed its copies. Our own close then frees ports and device names, and systemd does
// not block on device removal.
func (s *Store) remove(keys ...string) {
	var removed []*group
	s.mu.Lock()
	for _, key := range keys {
		s.setRefused(key, 0)
		if g := s.groups[key]; g != nil {
			s.add(key, g.name, -g.count)
			delete(s.groups, key)
			removed = append(removed, g)
			s.health.Set(failed, "", s.send("FDSTOREREMOVE=1\nFDNAME="+g.name))
		}
	}
	s.mu.Unlock()
	if removed != nil {
		s.health.Set(failed, "", s.barrier())
	}
	for _, g := range removed {
		for _, fd := range g.unclaimed {
			_ = unix.Close(fd) // nothing was written to it
		}
	}
}

// barrier waits until systemd has handled all earlier messages: it closes the pipe then.
func (s *Store) barrier() error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	if err := errors.Join(s.send("BARRIER=1", int(w.Fd())), w.Close(), r.SetReadDeadline(time.Now().Add(timeout))); err != nil {
		return err
	}
	_, err = io.ReadAll(r)
	return err
}

func (s *Store) send(message string, fds ...int) error {
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	for {
		if err := unix.Sendmsg(s.socket, []byte(message), rights, &unix.SockaddrUnix{Name: s.systemd}, 0); err != unix.EINTR {
			return os.NewSyscallError("sendmsg", err)
		}
	}
}

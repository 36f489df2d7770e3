package api

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

const (
	socketMode    fs.FileMode = 0o660 // owner and group only
	directoryMode fs.FileMode = 0o750 // used if Listen creates the directory

	// maxSocketPath is the longest path of a socket in bytes: sun_path holds 108 with the NUL (unix(7)).
	maxSocketPath = 107

	// claimTimeout bounds the wait for another daemon that is claiming a socket in the same directory. A
	// claim takes well under a millisecond.
	claimTimeout = 2 * time.Second
	// probeTimeout limits the test connection to an existing socket.
	probeTimeout = 2 * time.Second
	// drainTimeout limits the time to drain the listen backlog at shutdown.
	drainTimeout = 500 * time.Millisecond
)

// Socket is a listening unix socket. Create it with Listen, then pass it to Server.Serve or call Close.
type Socket struct {
	path   string
	ln     *net.UnixListener
	file   fs.FileInfo // identifies the socket file, to detect a replacement
	made   string      // the directory that Listen created; "" if it existed
	closed sync.Once
	store  *fdstore.Store
	slot   fdstore.Slot

	drainLimit time.Duration // drainTimeout, except in tests
}

// Listen listens on path. It creates a missing directory and replaces a stale socket file. If another process listens
// there, the error names that process. On error it leaves nothing behind.
func Listen(path string) (*Socket, error) {
	s, err := listen(path)
	if err != nil {
		return nil, fmt.Errorf("listen on the API socket %s: %w", path, err)
	}
	return s, nil
}

// ListenStored is Listen for a socket that stays open across a restart, so that clients wait instead of failing.
func ListenStored(path string, store *fdstore.Store) (s *Socket, err error) {
	slot := func(file fs.FileInfo) fdstore.Slot { return store.Slot("api", path, file.Sys().(*syscall.Stat_t).Ino) }
	if file, err := os.Lstat(path); err == nil {
		// Call listen(2) again, so that SO_PEERCRED reports this process to clients.
		if fds := slot(file).Take(1, func(fd int) bool { return unix.Listen(fd, unix.SOMAXCONN) == nil }); fds != nil {
			f := os.NewFile(uintptr(fds[0]), path)
			defer f.Close()
			ln, err := net.FileListener(f)
			if err != nil {
				return nil, fmt.Errorf("take over the API socket %s: %w", path, err)
			}
			return &Socket{
				path:       path,
				ln:         ln.(*net.UnixListener),
				file:       file,
				store:      store,
				slot:       slot(file),
				drainLimit: drainTimeout,
			}, nil
		}
	}
	store.Prune("api")
	s, err = Listen(path)
	if err == nil {
		s.store, s.slot = store, slot(s.file)
		s.slot.PutFiles(1, s.ln)
	}
	return s, err
}

func listen(path string) (_ *Socket, err error) {
	if len(path) == 0 || len(path) > maxSocketPath {
		return nil, fmt.Errorf("the path has %d bytes, a socket's has 1 to %d: choose another one", len(path), maxSocketPath)
	}
	dir := filepath.Dir(path)
	s := &Socket{drainLimit: drainTimeout, path: path}
	if err := os.Mkdir(dir, directoryMode); err == nil {
		s.made = dir
	} else if !errors.Is(err, fs.ErrExist) {
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("neither %s nor the directory above it exists: create it, or choose another socket", dir)
		}
		return nil, fmt.Errorf("create its directory: %w", err)
	}
	defer func() {
		if err != nil && s.made != "" {
			_ = os.Remove(s.made)
		}
	}()

	// Two daemons that start at once must not both find a stale file and remove each other's socket.
	unlock, err := lockDirectory(dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := removeStale(path); err != nil {
		return nil, err
	}

	// Set the mode before bind, so that the file is never accessible beyond owner and group. bind applies the umask,
	// and the later chmod undoes that.
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		if cerr := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), uint32(socketMode)) }); cerr != nil {
			return cerr
		}
		return err
	}}
	ln, err := lc.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}
	s.ln = ln.(*net.UnixListener)
	s.ln.SetUnlinkOnClose(false) // Close does it, and only if the file is still ours
	err = os.Chmod(path, socketMode)
	if err == nil {
		s.file, err = os.Lstat(path)
	}
	if err != nil {
		_ = s.ln.Close()
		_ = os.Remove(path)
		return nil, err
	}
	return s, nil
}

// Path returns the socket's path.
func (s *Socket) Path() string { return s.path }

// KeepDirectory makes Close leave the socket's directory, for a caller that stores other files there. The returned function removes
// the directory if Listen created it and it is empty. Call KeepDirectory before Server.Serve.
func (s *Socket) KeepDirectory() (remove func()) {
	made := s.made
	s.made = ""
	return func() {
		if made != "" {
			_ = os.Remove(made) // fails if something is left in it
		}
	}
}

// Close stops listening and removes the socket file, unless another process has replaced it. It also removes the
// directory if Listen created it and it is empty. Close may be called more than once.
func (s *Socket) Close() error {
	var err error
	s.closed.Do(func() {
		err = s.removeName() // unlink first, so that no client finds a dead socket file
		s.slot.Release()
		if cerr := s.ln.Close(); cerr != nil && !errors.Is(cerr, net.ErrClosed) {
			err = errors.Join(err, cerr)
		}
	})
	if s.made != "" {
		_ = os.Remove(s.made) // fails while something else is in it; a later Close tries again
	}
	if err != nil {
		return fmt.Errorf("close the API socket %s: %w", s.path, err)
	}
	return nil
}

func (s *Socket) removeName() error {
	if now, err := os.Lstat(s.path); err == nil && os.SameFile(now, s.file) && !s.store.Restarting() {
		return os.Remove(s.path)
	}
	return nil
}

// drain stops new connections and waits until the backlog is accepted. Those callers would otherwise get no response.
func (s *Socket) drain() error {
	if err := s.removeName(); err != nil || s.store.Restarting() { // the next process accepts them
		return err
	}
	raw, err := s.ln.SyscallConn()
	if err != nil {
		return err
	}
	for end := time.Now().Add(s.drainLimit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		waiting := 0
		if err := raw.Control(func(fd uintptr) {
			waiting, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0) // -1 after EINTR: poll again
		}); err != nil || waiting == 0 {
			return err
		}
	}
	return nil
}

// lockDirectory takes an exclusive flock on a directory, which avoids a lock file.
func lockDirectory(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if st, err := f.Stat(); err == nil && !st.IsDir() {
		_ = f.Close()
		return nil, fmt.Errorf("%s is not a directory: choose another socket", dir)
	}
	deadline := time.Now().Add(claimTimeout)
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { _ = f.Close() }, nil // closing the descriptor releases the lock
		}
		if err != unix.EINTR && (err != unix.EWOULDBLOCK || time.Now().After(deadline)) {
			_ = f.Close()
			return nil, fmt.Errorf("lock %s: %w; another process holds the lock, see `lslocks`", dir, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// removeStale removes a socket file that has no listener. It fails if there is a listener or the file is not a socket.
func removeStale(path string) error {
	st, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if st.Mode().Type() != fs.ModeSocket {
		return errors.New("a file that is not a socket is in the way: remove it, or choose another socket")
	}
	conn, err := net.DialTimeout("unix", path, probeTimeout)
	switch {
	case err == nil:
		defer conn.Close()
		return fmt.Errorf("%s listens on it already: stop that process, or choose another socket", listener(conn))
	case errors.Is(err, unix.ECONNREFUSED):
		return os.Remove(path)
	default:
		return fmt.Errorf("find out whether a daemon still uses it: %w", err)
	}
}

// listener names the process that called listen on the other end of a unix connection.
func listener(conn net.Conn) string {
	const unknown = "another process"
	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return unknown
	}
	var cred *unix.Ucred
	if cerr := raw.Control(func(fd uintptr) {
		cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	}); cerr != nil || err != nil || cred.Pid == 0 {
		return unknown
	}
	name := "process " + strconv.Itoa(int(cred.Pid))
	if comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", cred.Pid)); err == nil {
		name += " (" + strings.TrimSpace(string(comm)) + ")"
	}
	return name
}

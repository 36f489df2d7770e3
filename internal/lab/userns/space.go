package userns

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// ErrNoSpace says that the user has no space of this name.
var ErrNoSpace = errors.New("there is no such space")

// The holder's messages begin with one of these bytes.
const (
	msgReady  = 'r' // with the descriptors of the namespaces
	msgFailed = 'f' // with the error
	msgEnded  = 'e' // with the argument of End
)

const maxMessage = 8 << 10

// Space is a connection to a set of namespaces. It keeps them until Close.
type Space struct {
	conn       *net.UnixConn
	namespaces []int // in the order in which to enter them
}

// New creates a space that nobody else joins.
func New() (*Space, error) { return Open(rand.Text(), "") }

// Open joins the user's space of this name, and creates it if there is none. A new space outlasts its clients as long as the
// path keep exists in it; keep may be "".
func Open(name, keep string) (*Space, error) {
	var err error
	for range 100 { // another process may be creating the space, or its holder may be exiting
		var s *Space
		s, err = Join(name)
		if !errors.Is(err, ErrNoSpace) {
			return s, err
		}
		s, err = create(name, keep)
		if !errors.Is(err, unix.EADDRINUSE) {
			return s, err
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil, fmt.Errorf("%w: `ss -xap` shows which process has it", err)
}

// Join joins the user's space of this name.
func Join(name string) (*Space, error) {
	conn, err := net.DialUnix("unixpacket", nil, address(name))
	if errors.Is(err, unix.ECONNREFUSED) {
		return nil, ErrNoSpace
	}
	if err != nil {
		return nil, fmt.Errorf("join the lab's namespaces: %w", err)
	}
	if uid := peer(conn); uid != os.Geteuid() {
		conn.Close()
		return nil, fmt.Errorf("join the lab's namespaces: user %d has taken the socket %s: ask that user to stop the process",
			uid, address(name))
	}
	return receive(conn)
}

func address(name string) *net.UnixAddr {
	return &net.UnixAddr{Net: "unixpacket", Name: fmt.Sprintf("@overlayd/%d/%s", os.Geteuid(), name)}
}

// peer returns the user at the other end of a connection, or -1.
func peer(conn *net.UnixConn) int {
	uid := -1
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				uid = int(cred.Uid)
			}
		})
	}
	return uid
}

// create binds the name and starts the holder. It connects first, so the holder has a client from its start.
func create(name, keep string) (*Space, error) {
	listener, err := net.ListenUnix("unixpacket", address(name))
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	conn, err := net.DialUnix("unixpacket", nil, address(name))
	if err != nil {
		return nil, err
	}
	err = startHolder(listener, keep, true)
	if err != nil && os.Geteuid() == 0 { // root does without a user namespace
		err = startHolder(listener, keep, false)
	}
	if err != nil {
		conn.Close()
		return nil, refusal(sysctl.Get, err)
	}
	listener.Close() // if the holder dies, its clients must not wait for this copy
	s, err := receive(conn)
	if errors.Is(err, ErrNoSpace) {
		err = errors.New("the process that holds the lab's namespaces exited at its start: check the limits on processes and memory")
	}
	return s, err
}

func startHolder(listener *net.UnixListener, keep string, user bool) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	socket, err := listener.File()
	if err != nil {
		return err
	}
	defer socket.Close()
	attr := &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET}
	if user {
		attr.Cloneflags |= unix.CLONE_NEWUSER
		attr.UidMappings, attr.GidMappings = identity("uid_map", os.Geteuid()), identity("gid_map", os.Getegid())
		setgroups, _ := os.ReadFile("/proc/self/setgroups")
		attr.GidMappingsEnableSetgroups = os.Geteuid() == 0 && strings.HasPrefix(string(setgroups), "allow")
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_KILL}
	}
	cmd := &exec.Cmd{Path: self, Args: []string{holderName, keep}, Dir: "/", ExtraFiles: []*os.File{socket}, SysProcAttr: attr}
	if err := cmd.Start(); err != nil {
		return err
	}
	go cmd.Wait()
	return nil
}

// identity maps the user's own ID to itself. Root maps every ID that it has, so that it can still read all files.
func identity(file string, id int) []syscall.SysProcIDMap {
	text, err := os.ReadFile("/proc/self/" + file)
	if err != nil || os.Geteuid() != 0 {
		return []syscall.SysProcIDMap{{ContainerID: id, HostID: id, Size: 1}}
	}
	var all []syscall.SysProcIDMap
	for line := range strings.Lines(string(text)) {
		var first, outside, size int64
		if _, err := fmt.Sscan(line, &first, &outside, &size); err == nil {
			all = append(all, syscall.SysProcIDMap{ContainerID: int(first), HostID: int(first), Size: int(min(size, math.MaxInt))})
		}
	}
	return all
}

// receive reads the holder's first message.
func receive(conn *net.UnixConn) (*Space, error) {
	s := &Space{conn: conn}
	buf, oob := make([]byte, maxMessage), make([]byte, unix.CmsgSpace(4*len(kinds())))
	n, oobn, _, _, err := conn.ReadMsgUnix(buf, oob)
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, unix.ECONNRESET):
		err = ErrNoSpace
	case err != nil:
	case buf[0] == msgFailed:
		err = errors.New(string(buf[1:n]))
	default:
		var messages []unix.SocketControlMessage
		messages, err = unix.ParseSocketControlMessage(oob[:oobn])
		if len(messages) == 1 {
			s.namespaces, err = unix.ParseUnixRights(&messages[0])
		}
		if err == nil && len(s.namespaces) != len(kinds()) {
			err = errors.New("receive the lab's namespaces: too many open files; raise ulimit -n")
		}
	}
	if err != nil {
		s.release()
		return nil, err
	}
	return s, nil
}

// Close leaves the space. If that ends it, Close returns when its processes are gone. The result is the argument of End, if a
// process in the space has called that.
func (s *Space) Close() (message string) {
	defer s.release()
	_ = s.conn.CloseWrite() // fails if the holder has gone
	buf := make([]byte, maxMessage)
	for {
		n, err := s.conn.Read(buf)
		if err != nil {
			return message
		}
		if buf[0] == msgEnded {
			message = string(buf[1:n])
		}
	}
}

func (s *Space) release() {
	for _, fd := range s.namespaces {
		unix.Close(fd)
	}
	s.namespaces = nil
	s.conn.Close()
}

// Inside reports whether this process runs in a space.
func Inside() bool {
	_, err := os.Stat(ownDir)
	return err == nil
}

// End hangs up on all processes in the space, the caller too, and then kills them.
// The Close of each client returns the message. End returns only on error.
func End(message string) error {
	if err := os.WriteFile(endFile, []byte(message), 0o600); err != nil {
		return fmt.Errorf("end the lab: %w", err)
	}
	if err := unix.Kill(1, unix.SIGTERM); err != nil {
		return fmt.Errorf("end the lab: %w", err)
	}
	for {
		_ = unix.Pause()
	}
}

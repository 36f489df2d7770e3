package handover

import (
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Supervisors of different releases exchange these messages, so they must not change. A receiver ignores others.
const (
	requestMessage = "request" // asks for the store
	storePrefix    = "store "  // a name follows, and its descriptors are attached
	endMessage     = "end"     // the store is complete
)

const (
	perMessage = 253 // SCM_MAX_FD in unix(7)
	sendTime   = 5 * time.Second
)

// readMessage returns the next message of a socket. The caller owns the descriptors.
func readMessage(conn *net.UnixConn) (text string, fds []int, err error) {
	data, control := make([]byte, 4096), make([]byte, unix.CmsgSpace(4*perMessage))
	n, controlLen, flags, _, err := conn.ReadMsgUnix(data, control)
	if err != nil {
		return "", nil, err
	}
	headers, err := unix.ParseSocketControlMessage(control[:controlLen])
	if err == nil && len(headers) > 0 {
		fds, err = unix.ParseUnixRights(&headers[0])
	}
	if flags&unix.MSG_CTRUNC != 0 {
		// The limit of open files is reached. The daemon replaces a group of descriptors that is incomplete.
		closeAll(fds)
		fds = nil
	}
	return string(data[:n]), fds, err
}

// peer is a connection to another supervisor. It stays open after a handover, so that the store can return by it.
type peer struct{ conn *net.UnixConn }

// event is something that a peer has done. If it has neither asked nor given, it has ended.
type event struct {
	peer     *peer
	asks     bool
	received store
}

// read passes on the peer's events until its connection ends.
func (p *peer) read(deliver func(event)) {
	incoming := store{}
	for {
		text, fds, err := readMessage(p.conn)
		if err != nil {
			incoming.close()
			p.close()
			deliver(event{peer: p})
			return
		}
		name, isPart := strings.CutPrefix(text, storePrefix)
		if isPart {
			incoming[name] = append(incoming[name], fds...)
			continue
		}
		closeAll(fds)
		switch text {
		case requestMessage:
			deliver(event{peer: p, asks: true})
		case endMessage:
			deliver(event{peer: p, received: incoming})
			incoming = store{}
		}
	}
}

func (p *peer) send(text string, fds ...int) error {
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	deadlineErr := p.conn.SetWriteDeadline(time.Now().Add(sendTime))
	_, _, err := p.conn.WriteMsgUnix([]byte(text), rights, nil)
	return errors.Join(deadlineErr, err)
}

// give moves a store to the peer. After an error the caller still has it.
func (p *peer) give(s store) error {
	for name, fds := range s {
		for part := range slices.Chunk(fds, perMessage) {
			err := p.send(storePrefix+name, part...)
			if err != nil {
				return err
			}
		}
	}
	// The next daemon may need to free a port or a device, so these copies go before it starts.
	s.close()
	err := p.send(endMessage)
	if err != nil {
		p.close() // the peer drops the store, and the lock is free again
	}
	return nil
}

func (p *peer) close() { _ = p.conn.Close() } // it fails if it is closed already

// credentials returns those of the process at the other end of a connection.
func credentials(conn *net.UnixConn) (cred *unix.Ucred, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	controlErr := raw.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	return cred, errors.Join(controlErr, err)
}

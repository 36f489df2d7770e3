package nft

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"sync"
	"syscall"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// timeout limits a call of the library. Flush awaits one answer for each message, but the kernel sends only one if it
	// refuses a batch as a whole. The largest transactions take some seconds.
	timeout = time.Minute
	// socketBuffer bounds the bytes of one transaction and of its answers, which the kernel holds all at once.
	socketBuffer = 256 << 20
	// nfgenmsgLen is the length of the netfilter header, which follows the netlink header.
	nfgenmsgLen = 4
	// tableAttribute names the table in every message about a table, chain, rule, set, element or counter.
	tableAttribute = 1
)

// Conn is a connection to nftables that cannot hang.
type Conn struct {
	*nftables.Conn
	socket *netlink.Conn
	raw    syscall.RawConn
}

// Dial opens a connection. All calls of the library on it share one deadline.
func Dial() (*Conn, error) {
	c := new(Conn)
	var err error
	c.Conn, err = nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(s *netlink.Conn) (err error) {
		c.socket = s
		c.raw, err = s.SyscallConn()
		err = errors.Join(err, s.SetReadBuffer(socketBuffer), s.SetWriteBuffer(socketBuffer), s.SetDeadline(time.Now().Add(timeout)))
		if err != nil {
			s.Close()
		}
		return err
	}))
	if err != nil {
		return nil, fmt.Errorf("opening nftables: %w", err)
	}
	return c, nil
}

// ListChains returns all chains, and a connection that the caller closes.
func ListChains() (*Conn, []*nftables.Chain, error) {
	conn, err := Dial()
	if err != nil {
		return nil, nil, err
	}
	chains, err := conn.ListChains()
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("listing the chains of nftables: %w", err), conn.Close())
	}
	return conn, chains, nil
}

// Close closes the socket. Soon after a deletion, the kernel makes it wait for an RCU grace period.
func (c *Conn) Close() error { return c.CloseLasting() }

// Unsupported reports whether err means that the kernel has no nftables, or lacks a family or an expression.
func Unsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT)
}

// FamilyName returns the name of a family in the syntax of nft.
func FamilyName(f nftables.TableFamily) string {
	names := map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4:   "ip",
		nftables.TableFamilyIPv6:   "ip6",
		nftables.TableFamilyNetdev: "netdev",
		nftables.TableFamilyBridge: "bridge",
	}
	return cmp.Or(names[f], "inet")
}

// request sends a query about a table, and calls each for every answer. The library would decode all expressions, and
// needs one request for each chain. A missing object is no error. interrupted reports that a transaction came in between.
func (c *Conn) request(t *nftables.Table, kind, flags uint16, each func(Attrs), more ...netlink.Attribute) (interrupted bool, err error) {
	data, err := netlink.MarshalAttributes(append(more, stringAttribute(tableAttribute, t.Name)))
	if err != nil {
		return false, err
	}
	interrupted, err = c.exchange(message(unix.NFNL_SUBSYS_NFTABLES<<8|kind, flags, t.Family, data), each)
	switch {
	case err == nil, errors.Is(err, unix.ENOENT):
		return interrupted, nil
	case errors.Is(err, unix.EINVAL): // nfnetlink has no such subsystem
		err = fmt.Errorf("%w: %w", unix.EOPNOTSUPP, err)
	}
	return false, fmt.Errorf("reading the table %s %s of nftables: %w", FamilyName(t.Family), t.Name, err)
}

// exchange sends a message, and calls each for every answer.
func (c *Conn) exchange(m []byte, each func(Attrs)) (interrupted bool, err error) {
	closed := c.raw.Control(func(fd uintptr) {
		_, err = unix.Write(int(fd), m)
		if err != nil {
			return
		}
		err = receive(fd, func(h syscall.NlMsghdr, a Attrs) {
			interrupted = interrupted || h.Flags&unix.NLM_F_DUMP_INTR != 0
			each(a)
		})
	})
	return interrupted, cmp.Or(closed, err)
}

// discardAnswers empties the socket.
func (c *Conn) discardAnswers() {
	_ = c.raw.Control(func(fd uintptr) { _ = receive(fd, func(syscall.NlMsghdr, Attrs) {}) }) // they are of no interest
}

// message encodes a request. Only the messages around a batch use the subsystem in the netfilter header.
func message(kind, flags uint16, family nftables.TableFamily, data []byte) []byte {
	m := make([]byte, unix.SizeofNlMsghdr)
	binary.NativeEndian.PutUint32(m, uint32(len(m)+nfgenmsgLen+len(data)))
	binary.NativeEndian.PutUint16(m[4:], kind)
	binary.NativeEndian.PutUint16(m[6:], unix.NLM_F_REQUEST|flags)
	return append(append(m, byte(family), unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES), data...)
}

// dump lists objects. A list has gaps and repeats if any table changes meanwhile, so dump may call each twice for an object.
func (c *Conn) dump(t *nftables.Table, kind uint16, each func(Attrs), more ...netlink.Attribute) (err error) {
	for i, again := 0, true; again && i < attempts; i++ {
		again, err = c.request(t, kind, unix.NLM_F_DUMP, each, more...)
	}
	return err
}

// List returns the objects of one kind, undecoded. set is for NFT_MSG_GETSETELEM. Tables and chains are listed for the whole family.
func (c *Conn) List(t *nftables.Table, kind uint16, set string) (out []Attrs, err error) {
	var more []netlink.Attribute
	if set != "" {
		more = append(more, stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set))
	}
	for i, again := 0, true; again && i < attempts; i++ {
		out = nil
		again, err = c.request(t, kind, unix.NLM_F_DUMP, func(a Attrs) { out = append(out, bytes.Clone(a)) }, more...)
	}
	return out, err
}

// attempts is how often a list is requested while transactions interrupt it.
const attempts = 5

// datagram has room for the largest datagram of netlink.
type datagram [32 << 10]byte

var datagrams = sync.Pool{New: func() any { return new(datagram) }}

// receive empties a socket and returns the first error. It never waits: the kernel queues its answers within the system
// call of the request, and the next part of a dump within each read. each must not keep its argument.
func receive(fd uintptr, each func(syscall.NlMsghdr, Attrs)) (first error) {
	buf := datagrams.Get().(*datagram)
	defer datagrams.Put(buf)
	for {
		n, err := unix.Read(int(fd), buf[:])
		if err == unix.EAGAIN {
			return first
		} else if err != nil && err != unix.ENOBUFS {
			return err
		}
		messages, malformed := syscall.ParseNetlinkMessage(buf[:max(n, 0)])
		first = cmp.Or(first, err, malformed)
		for _, m := range messages {
			if len(m.Data) < nfgenmsgLen {
				continue
			}
			if m.Header.Type != unix.NLMSG_ERROR && m.Header.Type != unix.NLMSG_DONE {
				each(m.Header, m.Data[nfgenmsgLen:])
			} else if code := int32(binary.NativeEndian.Uint32(m.Data)); code < 0 && first == nil {
				first = unix.Errno(-code)
			}
		}
	}
}

func stringAttribute(kind uint16, s string) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: []byte(s + "\x00")}
}

// Attrs is a list of netlink attributes, or the value of one.
type Attrs []byte

// All yields the type and the value of each attribute.
func (a Attrs) All() iter.Seq2[uint16, Attrs] {
	return func(yield func(uint16, Attrs) bool) {
		for len(a) >= unix.SizeofNlAttr {
			size, kind := int(binary.NativeEndian.Uint16(a)), binary.NativeEndian.Uint16(a[2:])&^unix.NLA_F_NESTED
			if size < unix.SizeofNlAttr || size > len(a) || !yield(kind, a[unix.SizeofNlAttr:size]) {
				return
			}
			a = a[min((size+3)&^3, len(a)):]
		}
	}
}

// Get returns the value of an attribute, or nil.
func (a Attrs) Get(kind uint16) Attrs {
	for k, value := range a.All() {
		if k == kind {
			return value
		}
	}
	return nil
}

// Text decodes a string.
func (a Attrs) Text() string { return string(bytes.TrimRight(a, "\x00")) }

// Number decodes a big-endian integer from the last 8 bytes at most.
func (a Attrs) Number() (n uint64) {
	for _, b := range a {
		n = n<<8 | uint64(b)
	}
	return n
}

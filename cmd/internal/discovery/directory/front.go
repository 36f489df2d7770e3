package directory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/discovery/names"
	"github.com/overlayd/overlayd/cmd/internal/discovery/sidecar"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
	"github.com/overlayd/overlayd/vtep/link"
)

// A network driver cannot give a container a DNS server, and Docker's embedded one knows only its own engine. So a front listens
// in the container, and a DNAT rule sends it the queries for the embedded server. It answers for services and for containers of
// other hosts, and passes all else on. The rule belongs to a socket of the daemon: without a daemon, Docker answers again.
// redirect.go has the rule, and lease.go suspends it while the daemon hangs.

var embedded = netip.MustParseAddrPort("127.0.0.11:53")

const (
	// frontPort is above the default range of ephemeral ports. It is fixed, so that conntrack entries stay right over a restart.
	frontPort   = 61053
	frontBuffer = 4 << 20 // bytes: a burst of some thousand queries
	// inventoryTime is how long the first queries of a container wait for the engine to list it.
	inventoryTime = 2 * time.Second
	// namesTime is how long a query waits for the names of a starting container. musl asks again after 2.5 s.
	namesTime = 2 * time.Second
	// mostWaiting limits the queries of a container that do so at the same time.
	mostWaiting = 256
)

var frontCheck = &health.Check{
	Level: slog.LevelWarn, Message: "cannot answer DNS queries in a Docker container", Name: "docker_names", Loss: true,
	Effect: "it does not find the containers of other hosts by name",
	Remedy: "use Linux 5.12 or later with the module nft_nat, or start the container with --dns 169.254.53.53",
}

// Fronts are the DNS servers in Docker's containers.
type Fronts struct {
	set sidecar.Set[frontSpec]
}

// frontSpec names the container by one of its endpoints.
type frontSpec struct {
	network string
	address netip.Addr
	ofSwarm bool // a Swarm has created all its networks
}

// NewFronts returns Fronts that answer as s does. local knows the names that Docker's server has.
func NewFronts(s *Servers, local *inventory.Inventory, store *fdstore.Store, h *health.Tracker) *Fronts {
	f := new(Fronts)
	f.set.Open = func(key sidecar.Key, ns *link.Namespace) (sidecar.Worker[frontSpec], error) {
		w := &front{
			servers: s,
			local:   local,
			path:    key.Path,
			ns:      ns,
			opened:  time.Now(),
			slot:    store.Slot("front" + filepath.Base(key.Path)),
		}
		err := w.open()
		if err == nil {
			w.lease, err = newLease()
		}
		if err != nil {
			w.Close(true)
			return nil, err
		}
		return w, nil
	}
	f.set.Report = func(key sidecar.Key, err error) {
		if err != nil {
			err = fmt.Errorf("overlayd cannot answer DNS queries in the container with the namespace %s: %w", key.Path, err)
		}
		h.Set(frontCheck, key.Path, err)
	}
	return f
}

// Wait returns when the front in a namespace has tried to start. "" = all fronts.
func (f *Fronts) Wait(ctx context.Context, netns string) { f.set.Wait(ctx, netns) }

// front is the server in one container.
type front struct {
	servers *Servers
	local   *inventory.Inventory
	path    string
	ns      *link.Namespace
	opened  time.Time
	slot    fdstore.Slot

	udp      net.PacketConn
	tcp      net.Listener
	table    *nft.Table // its socket owns the table
	redirect redirect
	lease    *lease
	server   *names.Server

	spec    atomic.Pointer[frontSpec]
	waiting atomic.Int32 // queries in awaitNames
	dialing sync.Mutex   // each dial takes a thread
}

// open takes over the sockets and the table of the previous process, or creates them.
func (f *front) open() (err error) {
	f.table, err = nft.Open(nftables.TableFamilyINet, frontTable)
	if err != nil {
		return err
	}
	if inherited := f.slot.Take(3, nil); inherited != nil {
		err = f.inherit(inherited)
	} else {
		err = f.create()
	}
	if err != nil {
		return err
	}
	// An inherited table may have the rules of another release.
	f.redirect = redirect{udp: uint16(f.udp.LocalAddr().(*net.UDPAddr).Port), tcp: uint16(f.tcp.Addr().(*net.TCPAddr).Port)}
	if err := f.redirect.install(f.table); err != nil {
		return err
	}
	f.slot.PutFiles(1, f.udp.(syscall.Conn), f.tcp.(syscall.Conn), f.table)
	return nil
}

// inherit takes the three sockets of the previous process, in any order.
func (f *front) inherit(sockets []int) (err error) {
	for _, fd := range sockets {
		file, failed := os.NewFile(uintptr(fd), "DNS socket"), error(nil)
		switch kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); kind {
		case unix.SOCK_STREAM:
			f.tcp, failed = net.FileListener(file)
		case unix.SOCK_DGRAM:
			f.udp, failed = net.FilePacketConn(file)
		default:
			failed = f.table.Inherit(fd)
		}
		err = errors.Join(err, failed, file.Close())
	}
	return err
}

// create opens the sockets, and creates the empty table.
func (f *front) create() (err error) {
	// The loopback device of a new container may still be down.
	freeBind := [3]int{unix.SOL_IP, unix.IP_FREEBIND, 1}
	receiveBuffer := [3]int{unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, frontBuffer}
	config := net.ListenConfig{Control: setOptions(freeBind, receiveBuffer)}
	config.SetMultipathTCP(false)
	f.udp, err = listen(config.ListenPacket, "udp4")
	if err != nil {
		return err
	}
	f.tcp, err = listen(config.Listen, "tcp4")
	if err != nil {
		return err
	}
	return f.table.Own()
}

// listen binds frontPort, or any port if the container uses that one.
func listen[T any](bind func(context.Context, string, string) (T, error), protocol string) (socket T, err error) {
	for _, port := range []uint16{frontPort, 0} {
		socket, err = bind(context.Background(), protocol, netip.AddrPortFrom(embedded.Addr(), port).String())
		if err == nil {
			break
		}
	}
	return socket, err
}

// setOptions sets socket options, each a level, a name and a value.
func setOptions(options ...[3]int) func(string, string, syscall.RawConn) error {
	return func(_, _ string, c syscall.RawConn) (err error) {
		closed := c.Control(func(fd uintptr) {
			for _, o := range options {
				err = errors.Join(err, unix.SetsockoptInt(int(fd), o[0], o[1], o[2]))
			}
		})
		return cmp.Or(closed, err)
	}
}

func (f *front) Apply(spec frontSpec) (err error) {
	f.spec.Store(&spec)
	if f.server == nil {
		f.server, err = names.Serve(f.udp, f.tcp, f, f.servers.forwarder)
	}
	return err
}

func (f *front) Close(bool) {
	f.slot.Release()
	if f.lease != nil {
		f.lease.close()
	}
	if f.table != nil {
		_ = f.table.Close() // first, so that new queries go to Docker
	}
	if f.server != nil {
		f.servers.closed(names.Drain(f.server))
		return
	}
	for _, socket := range []io.Closer{f.udp, f.tcp} {
		if socket != nil {
			_ = socket.Close() // it was never used
		}
	}
}

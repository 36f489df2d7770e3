package directory

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// A hung daemon keeps its sockets, and so the rule that sends it a container's queries. So a front also holds a lease: an element of a
// set, which a datagram of the daemon to itself renews. That costs much less than a transaction. Without the element, queries get
// frontMark, and go to Docker's server.
//
// The table ends with this process, even if a service manager keeps the front's. Queries then wait for the next daemon, which may be of
// a release that renews no lease.

const (
	leaseTable = "overlayd-dns-lease"
	leaseSet   = "alive"
	renewEvery = time.Second
	leaseTime  = 5 * renewEvery / 2
)

// lease is that of one front.
type lease struct {
	table    *nft.Table
	socket   int    // sends to itself
	port     uint16 // of socket
	stop     context.CancelFunc
	renewing sync.WaitGroup
}

// newLease acts in the network namespace of the calling thread.
func newLease() (*lease, error) {
	socket, port, err := loopbackSocket()
	if err != nil {
		return nil, fmt.Errorf("create a socket for the lease: %w", err)
	}
	table, err := nft.Open(nftables.TableFamilyINet, leaseTable)
	if err != nil {
		return nil, errors.Join(err, unix.Close(socket))
	}
	ctx, stop := context.WithCancel(context.Background())
	l := &lease{table: table, socket: socket, port: port, stop: stop}
	err = table.Own()
	if err == nil {
		_, err = table.Apply(leaseRules(port))
	}
	if err != nil {
		l.close()
		return nil, err
	}
	l.renewing.Go(func() {
		// All leases wake the daemon at the same time.
		for loop.Sleep(ctx, loop.UntilWhole(time.Now(), renewEvery)) {
			l.renew()
		}
	})
	return l, nil
}

// loopbackSocket returns a UDP socket at the address of the embedded server. The loopback device may still be down.
func loopbackSocket() (fd int, port uint16, err error) {
	fd, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, 0, err
	}
	bindTo := &unix.SockaddrInet4{Addr: embedded.Addr().As4()}
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1), unix.Bind(fd, bindTo))
	bound, errName := unix.Getsockname(fd)
	if err != nil || errName != nil {
		return 0, 0, errors.Join(err, errName, unix.Close(fd))
	}
	return fd, uint16(bound.(*unix.SockaddrInet4).Port), nil
}

// renew ignores errors. Without a renewal Docker's server answers, which is all that could be done about them.
func (l *lease) renew() {
	_ = unix.Sendto(l.socket, nil, 0, &unix.SockaddrInet4{Addr: embedded.Addr().As4(), Port: int(l.port)})
	for { // a full socket would count drops
		if _, _, err := unix.Recvfrom(l.socket, nil, 0); err != nil {
			return
		}
	}
}

func (l *lease) close() {
	l.stop()
	l.renewing.Wait()
	_ = l.table.Close() // the kernel deletes the table
	_ = unix.Close(l.socket)
}

// leaseRules precede conntrack. port is that of the lease's socket.
func leaseRules(port uint16) *nft.Ruleset {
	at := embedded.Addr()
	toServer := slices.Concat(nft.OfFamily(at), nft.Destination(at).Is(at.AsSlice()...))
	key := nft.Destination(at).Load()
	renew := []expr.Any{key, &expr.Dynset{SrcRegKey: 1, SetName: leaseSet, Operation: unix.NFT_DYNSET_OP_UPDATE}, &expr.Notrack{}}
	expired := []expr.Any{key, &expr.Lookup{SourceRegister: 1, SetName: leaseSet, Invert: true}}
	mark := []expr.Any{
		&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, frontMark)},
		&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1},
	}
	return &nft.Ruleset{
		Sets: []nft.Set{{
			Set:      nftables.Set{Name: leaseSet, KeyType: nftables.TypeIPAddr, Dynamic: true, HasTimeout: true, Timeout: leaseTime},
			Elements: map[string]string{string(at.AsSlice()): ""}, // the lease begins at once, also while no datagram can be sent
		}},
		Chains: []nft.Chain{{
			Chain: nft.BaseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, nftables.ChainPriorityRaw),
			Rules: func(r *nft.Rules) {
				r.Add("overlayd is alive", toServer, nft.Protocol(unix.IPPROTO_UDP), nft.DestinationPort().Is(nft.U16(port)...), renew)
				for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
					r.Add("overlayd hangs, so Docker answers",
						toServer, nft.Protocol(protocol), nft.DestinationPort().Is(nft.U16(embedded.Port())...), expired, mark)
				}
			},
		}},
	}
}

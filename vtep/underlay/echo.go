package underlay

import "golang.org/x/sys/unix"

// maxEchoes limits the attempts per datagram, so that an ICMP flood cannot stall a sender.
const maxEchoes = 64

// echoRetry decides whether a failed send is repeated. The kernel reports an ICMP error to the next send on the socket, whatever its
// destination, and does not send that datagram. Such echoes come in bursts: a failed ARP request causes one for each queued datagram.
// The zero value is for a datagram's first failure.
type echoRetry struct {
	attempts int
	quiet    int    // failures in a row without a new ICMP error
	seen     uint64 // Endpoint.icmpErrors after the last failure
}

// again drains the socket's error queue. It gives up at the second failure in a row without a new ICMP error. One such failure
// proves nothing: the kernel queues an error before it sets the socket's error, and others drain the queue too.
func (r *echoRetry) again(e *Endpoint, fd int, errno unix.Errno) bool {
	if !mayBeEcho(errno) || r.attempts == maxEchoes {
		return false
	}
	r.attempts++
	if r.attempts == 1 {
		r.seen = e.icmpErrors.Load()
	}
	e.drainErrors(fd)
	if now := e.icmpErrors.Load(); now != r.seen {
		r.seen, r.quiet = now, 0
	} else {
		r.quiet++
	}
	return r.quiet < 2
}

// mayBeEcho reports whether errno can have come with an ICMP message, rather than from this send.
func mayBeEcho(errno unix.Errno) bool {
	switch errno {
	case unix.ENOBUFS, unix.EAGAIN, unix.ENOMEM, unix.EPERM, unix.EINVAL:
		return false
	}
	return true
}

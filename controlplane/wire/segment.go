package wire

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxSegment is the control port's TCP MSS in bytes. It fits the IPv6 minimum MTU of 1280 (RFC 8200, section 5).
// Otherwise a path MTU black hole would pass small requests and hang large ones. The cluster state is small, so the
// cost is low.
const maxSegment = 1280 - 40 - 20

// clampMSS sets TCP_MAXSEG to maxSegment before a socket connects or listens.
func clampMSS(_, _ string, c syscall.RawConn) error {
	var err error
	if cerr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, maxSegment)
	}); cerr != nil || err != nil {
		return fmt.Errorf("set the size of TCP segments: %w", errors.Join(cerr, err))
	}
	return nil
}

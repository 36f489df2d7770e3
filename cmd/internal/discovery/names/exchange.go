package names

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/internal/loop"
)

// exchange asks one server, until ctx ends. Over UDP it repeats the query from the same socket, so a late answer still counts.
func exchange(ctx context.Context, q *dns.Msg, dial func() (net.Conn, error)) (*dns.Msg, error) {
	socket, err := dial()
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	c := &dns.Conn{Conn: socket, UDPSize: longestQuestion}
	_, udp := socket.(net.PacketConn)
	for {
		if udp {
			_ = c.SetReadDeadline(time.Now().Add(loop.Jitter(tryTime/2) + tryTime/4)) // jitter spreads out the retries of a burst
		}
		var r *dns.Msg
		for err = c.WriteMsg(q); err == nil && (r == nil || r.Id != q.Id); {
			r, err = c.ReadMsg()
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
		case err != nil:
			return nil, cmp.Or(ctx.Err(), err)
		case len(r.Question) != 1,
			!strings.EqualFold(r.Question[0].Name, q.Question[0].Name),
			r.Question[0].Qtype != q.Question[0].Qtype:
			return nil, errors.New("the response does not match the query")
		default:
			return r, nil
		}
	}
}

package unreachable

import (
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Watch calls deleted whenever a route or rule of Set may have been deleted, and once when it starts to watch. It
// returns nil when ctx ends.
func Watch(ctx context.Context, deleted func()) error {
	s, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return fmt.Errorf("subscribe to changes of routes: %w", err)
	}
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	deleted()
	for {
		messages, _, err := s.Receive()
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS): // notifications were lost
			deleted()
		case err != nil:
			return fmt.Errorf("receive changes of routes: %w", err)
		}
		for _, m := range messages {
			route := m.Header.Type == unix.RTM_DELROUTE && len(m.Data) >= unix.SizeofRtMsg && nl.DeserializeRtMsg(m.Data).Protocol == protocol
			if route || m.Header.Type == unix.RTM_DELRULE {
				deleted()
			}
		}
	}
}

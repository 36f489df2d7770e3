package ruleset

import (
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// watchRouting calls changed whenever a route of this package may have been deleted or a routing rule has changed, and once when it
// starts to watch. It returns nil when ctx ends.
func watchRouting(ctx context.Context, changed func()) error {
	s, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return fmt.Errorf("subscribe to changes of routes: %w", err)
	}
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	changed()
	for {
		messages, _, err := s.Receive()
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS): // notifications were lost
			changed()
		case err != nil:
			return fmt.Errorf("receive changes of routes: %w", err)
		}
		for _, m := range messages {
			if m.Header.Type == unix.RTM_DELRULE || m.Header.Type == unix.RTM_NEWRULE {
				changed()
			} else if m.Header.Type == unix.RTM_DELROUTE && len(m.Data) >= unix.SizeofRtMsg {
				// The header has no room for the number of encryptedTable.
				if r := nl.DeserializeRtMsg(m.Data); r.Protocol == blockProtocol || r.Table == unix.RT_TABLE_COMPAT {
					changed()
				}
			}
		}
	}
}

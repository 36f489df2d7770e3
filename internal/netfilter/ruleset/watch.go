package ruleset

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// watchRouting calls changed whenever a route of this package may have been deleted or a routing rule has changed, and once when it
// starts to watch. It returns nil when ctx ends.
func watchRouting(ctx context.Context, changed func()) error {
	s, err := nl.Subscribe(unix.NETLINK_ROUTE,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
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
				if nl.DeserializeRtMsg(m.Data).Protocol == blockProtocol || tableOf(m.Data[unix.SizeofRtMsg:]) == encryptedTable {
					changed()
				}
			}
		}
	}
}

// tableOf returns the table in the attributes of a route, or 0.
func tableOf(attributes nft.Attrs) uint32 {
	if table := attributes.Get(unix.RTA_TABLE); len(table) == 4 {
		return binary.NativeEndian.Uint32(table)
	}
	return 0
}

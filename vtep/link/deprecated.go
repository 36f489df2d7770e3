//go:build linux

package link

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// Watch is WatchChanges without the details. It also reports the changes of nftables rules by this process.
func (s *Sandbox) Watch(log *slog.Logger, changed func()) (*Watching, error) {
	return s.watchChanges(log, func(Change) { changed() }, func([]byte) bool { return true })
}

// Endpoints returns the IDs that Inventory finds.
func (s *Sandbox) Endpoints() ([]string, error) {
	tags, _, err := s.Inventory()
	return slices.Sorted(maps.Keys(tags)), err
}

// WatchRules calls changed soon after a rule of nftables changes in the network namespace of the calling thread.
func WatchRules(log *slog.Logger, changed func()) (*Watching, error) {
	filter, err := subscribe(unix.NETLINK_NETFILTER, 1<<(unix.NFNLGRP_NFTABLES-1))
	if err != nil {
		return nil, fmt.Errorf("watch nftables: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &Watching{end: cancel}
	w.follow(ctx, filter, func([]byte) bool { return true }, changed, log)
	return w, nil
}

// IsNeighbor reports whether dst is on-link.
//
// Deprecated: it ignores routing rules that select by source address or port.
func IsNeighbor(dst netip.Addr) bool {
	r, err := route.Get(route.Query{Dst: dst})
	return err == nil && !r.Router().IsValid()
}

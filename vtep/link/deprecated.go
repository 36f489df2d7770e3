//go:build linux

package link

import (
	"log/slog"
	"maps"
	"slices"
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

// StartForwarding is BorrowForwarding for a host that is meant to be a router.
func StartForwarding(six bool) (changed bool, err error) { return startForwarding(six, false) }

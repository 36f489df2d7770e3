package state

import (
	"net/netip"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	idLen   = 16 // hexadecimal digits
	maxName = 63 // bytes; the label limit of RFC 1123, section 2.1

	nameBytes = "abcdefghijklmnopqrstuvwxyz0123456789-"
)

// parseID converts an ID to its unique, nonzero number.
func parseID(field, s string) (uint64, *refusal) {
	if n := idOrZero(s); n != 0 {
		return n, nil
	}
	return 0, invalid(field, "%s is not an ID: give 16 lower-case hexadecimal digits, not all 0", show(s))
}

// idOrZero parses an ID and returns 0 if it is invalid. No record has ID 0.
func idOrZero(s string) uint64 {
	if len(s) != idLen {
		return 0
	}
	var n uint64
	for i := range len(s) {
		switch c := s[i]; {
		case '0' <= c && c <= '9':
			n = n<<4 | uint64(c-'0')
		case 'a' <= c && c <= 'f':
			n = n<<4 | uint64(c-'a'+10)
		default:
			return 0
		}
	}
	return n
}

// formatID is the inverse of parseID. Listings and snapshots call it three times per endpoint.
func formatID(id uint64) string {
	var b [idLen]byte
	for i := idLen - 1; i >= 0; i-- {
		b[i] = "0123456789abcdef"[id&15]
		id >>= 4
	}
	return string(b[:])
}

// checkName validates a required name: at most 63 lower-case letters, digits and hyphens, with no hyphen at either end.
// It rejects names that look like IDs, because commands accept either.
func checkName(field, s string) *refusal {
	const form = "use 1 to 63 lower-case letters, digits and hyphens, with no hyphen at either end"
	if s == "" {
		return invalid(field, "it is empty: %s", form)
	}
	if !isLabel(s, nameBytes) {
		return invalid(field, "%s is not a valid name: %s", show(s), form)
	}
	if idOrZero(s) != 0 {
		return invalid(field, "%s has the form of an ID: choose a name that cannot be mistaken for one", show(s))
	}
	return nil
}

// isLabel reports whether s consists of 1 to maxName of these bytes, with no hyphen at either end.
func isLabel(s, allowed string) bool {
	if s == "" || len(s) > maxName {
		return false
	}
	return s[0] != '-' && s[len(s)-1] != '-' && strings.Trim(s, allowed) == ""
}

// parseAddr parses a unicast address that is not link-local.
func parseAddr(field, s string) (netip.Addr, *refusal) {
	a, err := netip.ParseAddr(s)
	switch {
	case err != nil:
		return a, invalid(field, "%s is not an IP address: write it as in 192.0.2.1 or 2001:db8::1", show(s))
	case a.Zone() != "":
		return a, invalid(field, "%s has a zone, which is valid on one host only: give an address without one", show(s))
	case a.Is4In6():
		return a, invalid(field, "%s is an IPv4-mapped IPv6 address: write %v", show(s), a.Unmap())
	case a.IsUnspecified(), a.IsMulticast(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return a, invalid(field, "%v is not the address of one interface: give a unicast address", a)
	case a.IsLinkLocalUnicast():
		return a, invalid(field, "%v is link-local, which is valid on one link only: give another address", a)
	}
	return a, nil
}

// checkTime returns t in its canonical form. It has to be set and valid.
func checkTime(field string, t *timestamppb.Timestamp) (*timestamppb.Timestamp, *refusal) {
	if t == nil {
		return nil, invalid(field, "it is missing: give the time")
	}
	if t.CheckValid() != nil {
		return nil, invalid(field,
			"%d s and %d ns is not a time between the years 1 and 9999: check the clock of the node that sent it", t.Seconds, t.Nanos)
	}
	return &timestamppb.Timestamp{Seconds: t.Seconds, Nanos: t.Nanos}, nil
}

// before reports whether a is earlier than b.
func before(a, b *timestamppb.Timestamp) bool {
	return a.Seconds < b.Seconds || a.Seconds == b.Seconds && a.Nanos < b.Nanos
}

// element is the name of one element of a repeated field.
func element(field string, i int) string { return field + "[" + strconv.Itoa(i) + "]" }

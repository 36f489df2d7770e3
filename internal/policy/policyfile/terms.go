package policyfile

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/policy"
)

// The words that are no names.
const (
	Containers = "containers"
	hosts      = "hosts"
	anywhere   = "anywhere"
)

// isName reports whether text is a name in lower case with at most limit bytes. more has the bytes that it may have beside letters,
// digits, underscores and inner hyphens.
func isName(text string, limit int, more string) bool {
	validEnds := strings.Trim(text, "-"+more) == text
	validBytes := strings.Trim(text, "abcdefghijklmnopqrstuvwxyz0123456789_-"+more) == ""
	return text != "" && len(text) <= limit && validEnds && validBytes
}

// isNumeric reports whether a word is a mistyped IPv4 address, or a port in the place of a peer.
func isNumeric(word string) bool { return strings.Trim(word, "0123456789.") == "" }

// ParseSelector reads a name, labels, both, or Containers.
func ParseSelector(text string) (s policy.Selector, err error) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return s, errors.New("it is empty: give a name such as api, a label such as tier=db, or the word " + Containers)
	}
	if len(words) == 1 && strings.EqualFold(words[0], Containers) {
		return s, nil
	}
	for _, word := range words {
		switch name := strings.ToLower(word); {
		case strings.Contains(word, "="):
			key, value, _ := strings.Cut(word, "=")
			if !policy.IsLabel(key, value) {
				return s, fmt.Errorf("%.80q is not a label: write KEY=VALUE, each with at most %d letters, digits and _ . / @ + -",
					word, policy.MaxLabel)
			}
			s.Labels = append(s.Labels, policy.Requirement{Key: key, Values: []string{value}})
		case name == Containers, name == hosts, name == anywhere, !isName(name, 253, "."), isNumeric(name):
			return s, fmt.Errorf("%.80q does not select containers: give a name such as api, a label such as tier=db, or only the word %s",
				word, Containers)
		case s.Name != "":
			return s, fmt.Errorf("%.80q has two names: give one, and separate peers by commas", text)
		default:
			s.Name = name
		}
	}
	return s, nil
}

// parsePeers reads a selector, a block with its exceptions, hosts or anywhere.
func parsePeers(text string) ([]policy.Peer, error) {
	words := strings.Fields(strings.ToLower(text))
	switch {
	case len(words) == 1 && words[0] == hosts:
		return []policy.Peer{{Subjects: policy.Selector{Hosts: true}}}, nil
	case len(words) == 1 && words[0] == anywhere:
		return []policy.Peer{
			{Block: netip.PrefixFrom(netip.IPv4Unspecified(), 0)},
			{Block: netip.PrefixFrom(netip.IPv6Unspecified(), 0)},
		}, nil
	case len(words) == 0 || strings.Contains(words[0], "=") || !strings.ContainsAny(words[0], "/:") && !isNumeric(words[0]):
		s, err := ParseSelector(text)
		return []policy.Peer{{Subjects: s}}, err
	}
	block, err := parseBlock(words[0])
	if err != nil {
		return nil, err
	}
	if len(words) > 1 && (len(words) == 2 || words[1] != "except") {
		return nil, fmt.Errorf("%.80q is not a block: write it as in 10.0.0.0/8 except 10.1.0.0/16 10.2.0.0/16", text)
	}
	peer := policy.Peer{Block: block}
	for _, word := range words[min(2, len(words)):] {
		except, err := parseBlock(word)
		if err != nil {
			return nil, err
		}
		if !block.Contains(except.Addr()) || except.Bits() <= block.Bits() {
			return nil, fmt.Errorf("%v is not a part of %v: correct or remove the exception", except, block)
		}
		peer.Except = append(peer.Except, except)
	}
	return []policy.Peer{peer}, nil
}

// parseBlock wants a length for IPv6, because a label writes a port after a colon.
func parseBlock(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil && a.Is4() {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	p, err := netip.ParsePrefix(text)
	switch {
	case err != nil, p.Addr().Is4In6():
		return p, fmt.Errorf("%.80q is not a block of addresses: write it as in 192.0.2.0/24, 192.0.2.7 or 2001:db8::7/128", text)
	case p != p.Masked():
		return p, fmt.Errorf("%v has host bits set: write %v", p, p.Masked())
	}
	return p, nil
}

// parsePort reads PORT[-PORT][/PROTOCOL], or a protocol alone.
func parsePort(text string) (policy.Port, error) {
	protocols := map[string]policy.Protocol{"tcp": policy.TCP, "udp": policy.UDP, "sctp": policy.SCTP, "icmp": policy.ICMP}
	lower := strings.ToLower(strings.TrimSpace(text))
	if protocol, is := protocols[lower]; is {
		return policy.Port{Protocol: protocol}, nil
	}
	numbers, name, named := strings.Cut(lower, "/")
	if !named {
		name = "tcp"
	}
	low, high, isRange := strings.Cut(numbers, "-")
	if !isRange {
		high = low
	}
	first, badFirst := strconv.ParseUint(low, 10, 16)
	last, badLast := strconv.ParseUint(high, 10, 16)
	validRange := badFirst == nil && badLast == nil && 0 < first && first <= last
	if !validRange || !protocols[name].HasPorts() {
		return policy.Port{}, fmt.Errorf("%.80q is not a port from 1 to 65535: write it as in 5432, 53/udp, 8000-8010/sctp or icmp", text)
	}
	return policy.Port{Protocol: protocols[name], First: uint16(first), Last: uint16(last)}, nil
}

package main

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

const (
	maxName    = 63 // length of an endpoint's name and of its aliases
	maxAliases = 32
)

// alias matches a valid alias.
var alias = lazyregexp.MustCompile(`^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?$`)

// made matches a generated container ID with an optional prefix, such as a containerd namespace. The group keeps the
// prefix and the first 12 digits.
var made = lazyregexp.MustCompile(`^(.*?[0-9a-f]{12})[0-9a-f]{52}$`)

// nameEnd matches the name suffix of endpoints that this plugin created.
var nameEnd = lazyregexp.MustCompile(`(^|-)cni[0-9a-f]{12}$`)

// attachmentEnd returns the endpoint name suffix for an attachment. It is deterministic.
func attachmentEnd(config, container, iface string) string {
	sum := sha256.Sum256([]byte(config + "\x00" + container + "\x00" + iface))
	return "cni" + hex.EncodeToString(sum[:6])
}

// listMark returns the alias for interfaces that a configuration list created. It hashes the list's name, because an
// alias is limited to 255 bytes.
func listMark(list string) string {
	sum := sha256.Sum256([]byte(list))
	return "overlayd-cni " + hex.EncodeToString(sum[:6])
}

// attachmentName returns an endpoint name: the container's name, sanitized and truncated, followed by end.
func attachmentName(container, end string) string {
	if m := made.FindStringSubmatch(container); m != nil {
		container = m[1]
	}
	name := strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			return r
		case r >= 'A' && r <= 'Z':
			return r - 'A' + 'a'
		}
		return '-'
	}, container)
	name = strings.Trim(name[:min(len(name), maxName-len(end)-1)], "-")
	if name == "" {
		return end
	}
	return name + "-" + end
}

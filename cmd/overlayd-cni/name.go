package main

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"
)

const (
	maxName    = 63 // length of an endpoint's name and of its aliases
	maxAliases = 32
)

// alias is what an alias may be.
var alias = regexp.MustCompile(`^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?$`)

// made matches IDs of containers that a tool has made up, behind what containerd has them in. The first 12 digits are enough for
// people.
var made = regexp.MustCompile(`^(.*?[0-9a-f]{12})[0-9a-f]{52}$`)

// nameEnd is what the names of our endpoints end with.
var nameEnd = regexp.MustCompile(`(^|-)cni[0-9a-f]{12}$`)

// attachmentEnd is the end of the name of an attachment's endpoint: the same whenever a runtime speaks of it.
func attachmentEnd(config, container, iface string) string {
	sum := sha256.Sum256([]byte(config + "\x00" + container + "\x00" + iface))
	return "cni" + hex.EncodeToString(sum[:6])
}

// listMark is the alias of the interfaces that a configuration list has made. An alias has at most 255 bytes, and a name no limit.
func listMark(list string) string {
	sum := sha256.Sum256([]byte(list))
	return "overlayd-cni " + hex.EncodeToString(sum[:6])
}

// attachmentName is the name of an endpoint. It begins with what people call the container, as far as a name can hold that.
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

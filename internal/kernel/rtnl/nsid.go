package rtnl

import (
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// NoNamespace stands for a namespace ID that is absent (NETNSA_NSID_NOT_ASSIGNED).
const NoNamespace = -1

// nsidHeaderLen is the aligned size of struct rtgenmsg.
const nsidHeaderLen = unix.NLMSG_ALIGNTO

// NamespaceID returns the ID that the socket's namespace has for the network namespace of a descriptor, or NoNamespace.
func (c *Conn) NamespaceID(fd int) (int, error) {
	req := nl.NewNetlinkRequest(unix.RTM_GETNSID, 0)
	req.AddData(nl.NewRtGenMsg())
	req.AddData(nl.NewRtAttr(unix.NETNSA_FD, nl.Uint32Attr(uint32(fd))))
	answer, err := c.Get(req)
	return parseNamespaceID(answer), err
}

// NamespaceIDs returns all IDs that the socket's namespace has for network namespaces.
func (c *Conn) NamespaceIDs() (ids []int, err error) {
	messages, err := c.Dump(unix.RTM_GETNSID, make([]byte, nsidHeaderLen))
	for _, m := range messages {
		ids = append(ids, parseNamespaceID(m))
	}
	return ids, err
}

func parseNamespaceID(message []byte) int {
	attrs := Parse(message[min(nsidHeaderLen, len(message)):])
	if attrs[unix.NETNSA_NSID] == nil {
		return NoNamespace
	}
	return int(int32(attrs.Uint32(unix.NETNSA_NSID)))
}

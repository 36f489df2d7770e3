package nat

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	nlsocket "github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/internal/nft"
)

// DevicePrefix is what the names of the host's ports begin with; the VNI follows.
const DevicePrefix = "ovh-"

// Network is one on which the host has a port.
type Network struct {
	Device     string // the host's port
	Subnets    []netip.Prefix
	Host       []netip.Addr // addresses of the host's port
	Containers []netip.Addr // of the containers of this host
	Aside      []netip.Addr // those of Containers whose answers do not come by the host unless they are for its address
	Metadata   bool         // containers may use the metadata service of a cloud
	Published  []Published
}

// Published is a port of the host that leads to a container.
type Published struct {
	UDP     bool
	Address netip.Addr // of the host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16
	To      []netip.Addr // of the container, at most one of each family
	ToPort  uint16
	SCTP    bool // in place of TCP
}

// Count is what was dropped for one reason.
type Count struct {
	Frames uint64
	Bytes  uint64 // of IP packets
}

const tableName = "overlayd-nat"

// reasons are those that packets are dropped for here.
var reasons = [...]forward.DropReason{forward.OtherNetwork, forward.MetadataClosed, forward.NotPublished, forward.LoopbackClosed, forward.ConntrackInvalid}

// buffer bounds, in bytes, what the kernel holds of one transaction at a time: all of its messages, and an answer to each.
const buffer = 256 << 20

func open(options ...nftables.ConnOption) (*nftables.Conn, error) {
	conn, err := nft.Open(append(options, nftables.WithSockOptions(func(c *nlsocket.Conn) error {
		return errors.Join(c.SetReadBuffer(buffer), c.SetWriteBuffer(buffer))
	}))...)
	if err != nil {
		return nil, fmt.Errorf("opening nftables: %w", err)
	}
	return conn, nil
}

// Apply makes the table that for networks, and reports whether it was another, or none. Without networks there is no table.
// On an error nothing has changed.
func Apply(networks []Network) (changed bool, err error) {
	var k Keeper
	changed, err = k.Apply(networks)
	return changed, errors.Join(err, k.Close())
}

// clone returns a copy that shares no memory with n.
func (n *Network) clone() Network {
	c := *n
	c.Subnets, c.Host, c.Containers, c.Aside = slices.Clone(n.Subnets), slices.Clone(n.Host), slices.Clone(n.Containers), slices.Clone(n.Aside)
	c.Published = slices.Clone(n.Published)
	for i := range c.Published {
		c.Published[i].To = slices.Clone(c.Published[i].To)
	}
	return c
}

// own is the name of something of the network in the table. It has no hyphens, which nft would not read again.
func (n *Network) own(name string) string { return named(n.Device, name) }

func named(device, name string) string { return strings.ReplaceAll(device, "-", "_") + "_" + name }

// Counts returns what was dropped so far of the packets of the network on which the host has that port.
func Counts(device string) (map[forward.DropReason]Count, error) {
	conn, err := open(nftables.AsLasting())
	if err != nil {
		return nil, err
	}
	defer conn.CloseLasting()
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: tableName}
	out := map[forward.DropReason]Count{}
	for _, r := range reasons {
		o, err := conn.GetObject(&nftables.NamedObj{Table: t, Name: named(device, r.String()), Type: nftables.ObjTypeCounter})
		if err != nil {
			if there, terr := tableOf(conn); there == nil {
				return nil, terr
			}
			return nil, fmt.Errorf("reading the counters of nftables: %w", err)
		}
		if o, ok := o.(*nftables.NamedObj); ok {
			if c, ok := o.Obj.(*expr.Counter); ok {
				out[r] = Count{Frames: c.Packets, Bytes: c.Bytes}
			}
		}
	}
	return out, nil
}

// Remove takes the table away, with the counters. That there is none is no error.
func Remove() error {
	if err := nft.DeleteTable(tableName); err != nil {
		return fmt.Errorf("removing the table inet %s from nftables: %w", tableName, err)
	}
	return nil
}

// Unsupported reports whether an error of Apply means that the kernel cannot do this at all: it has no nftables, or
// cannot translate addresses by it.
func Unsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT)
}

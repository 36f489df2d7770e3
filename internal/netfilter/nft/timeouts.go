package nft

import (
	"errors"
	"maps"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// From include/uapi/linux/netfilter/nfnetlink_cttimeout.h.
const (
	getDefaultTimeouts = unix.NFNL_SUBSYS_CTNETLINK_TIMEOUT<<8 | 4
	timeoutL3Protocol  = 2
	timeoutL4Protocol  = 3
	timeoutData        = 4
)

// Timeouts is a conntrack timeout policy. It lengthens the timeouts of the flows that rules select, and leaves the sysctls of
// the namespace alone. Each timeout is the longer of AtLeast and the sysctl's value at the last Apply.
//
// A kernel without timeout policies gets the rules without the statement.
type Timeouts struct {
	Name     string
	Protocol byte   // TCP or UDP
	AtLeast  policy // seconds by state, such as expr.CtStateTCPCLOSEWAIT
}

type policy = expr.CtStatePolicyTimeout

// Set is "meta l4proto PROTOCOL ct timeout set NAME". It affects only the first packet of a flow.
func (t Timeouts) Set() []expr.Any {
	return append(Protocol(t.Protocol), t.Statement()...)
}

// Statement is Set for a rule that has matched the protocol.
func (t Timeouts) Statement() []expr.Any {
	return []expr.Any{&expr.Objref{Type: unix.NFT_OBJECT_CT_TIMEOUT, Name: t.Name}}
}

func setsTimeouts(e expr.Any) bool {
	o, ok := e.(*expr.Objref)
	return ok && o.Type == unix.NFT_OBJECT_CT_TIMEOUT
}

func policyOf(a Attrs) policy {
	p := policy{}
	for kind, seconds := range a.All() {
		p[kind-1] = uint32(seconds.Number())
	}
	return p
}

// defaultTimeouts returns the timeouts that the sysctls of the namespace set.
func (c *Conn) defaultTimeouts(protocol byte) (p policy, err error) {
	data, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: timeoutL3Protocol, Data: U16(unix.NFPROTO_IPV4)}, {Type: timeoutL4Protocol, Data: []byte{protocol}},
	})
	if err == nil {
		request := message(getDefaultTimeouts, 0, nftables.TableFamilyUnspecified, data)
		_, err = c.exchange(request, func(a Attrs) { p = policyOf(a.Get(timeoutData)) })
	}
	return p, err
}

// policies returns the complete policies by name, or none if the kernel lacks them.
func (t *Table) policies(want []Timeouts) (map[string]policy, error) {
	if len(want) == 0 || t.noTimeouts {
		return nil, nil
	}
	out := map[string]policy{}
	for _, w := range want {
		p, err := t.conn.defaultTimeouts(w.Protocol)
		t.noTimeouts = errors.Is(err, unix.EINVAL) || Unsupported(err)
		if t.noTimeouts { // each further request would run modprobe
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		for state := range p {
			p[state] = max(p[state], w.AtLeast[state])
		}
		out[w.Name] = p
	}
	return out, nil
}

// timeouts adds and deletes policies. The kernel cannot change one that rules refer to, so that replaces all chains. The flows
// of a deleted policy return to the sysctls.
func (tx *transaction) timeouts(want []Timeouts, policies map[string]policy, keep func(string) bool) {
	for name, have := range tx.have.timeouts {
		if p, wanted := policies[name]; maps.Equal(have, p) || !wanted && keep != nil && keep(name) {
			continue
		} else if wanted {
			tx.replace = true
		}
		tx.at(deleteObjects, func() {
			tx.conn.DeleteObject(&nftables.NamedObj{Table: tx.table, Name: name, Type: nftables.ObjTypeCtTimeout})
			delete(tx.have.timeouts, name)
		})
	}
	for _, w := range want {
		if p := policies[w.Name]; p != nil && !maps.Equal(tx.have.timeouts[w.Name], p) {
			tx.at(addObjects, func() {
				libraryDefaults.Lock()
				defer libraryDefaults.Unlock()
				object := &expr.CtTimeout{L3Proto: uint16(tx.table.Family), L4Proto: w.Protocol, Policy: p}
				tx.conn.AddObj(&nftables.NamedObj{Table: tx.table, Name: w.Name, Type: nftables.ObjTypeCtTimeout, Obj: object})
				tx.have.timeouts[w.Name] = p
			})
		}
	}
}

// libraryDefaults guards the library's global maps of default timeouts, into which it copies each policy that it encodes.
var libraryDefaults sync.Mutex

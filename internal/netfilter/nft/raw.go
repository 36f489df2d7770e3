package nft

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// rawStatement is a statement that the library cannot encode.
type rawStatement interface {
	name() string
	needs() string // an option of the kernel
	encode(*netlink.AttributeEncoder) error
}

func isRaw(e expr.Any) bool { _, is := e.(rawStatement); return is }

// originalZone is a statement whose direction the library cannot encode.
type originalZone struct{ expr.Ct }

// SetOriginalZone is "ct original zone set", from register 1. Flows that are equal but for that zone get an entry each, and NAT
// gives the later one another source port. Replies need no zone.
//
// The rule must be the last of its chain, and have no anonymous set. Apply adds it in a second transaction.
func SetOriginalZone() []expr.Any {
	return []expr.Any{&originalZone{expr.Ct{Key: expr.CtKeyZONE, Register: 1, SourceRegister: true}}}
}

func (*originalZone) name() string  { return "ct" }
func (*originalZone) needs() string { return "CONFIG_NF_CONNTRACK_ZONES" }

func (*originalZone) encode(a *netlink.AttributeEncoder) error {
	const original = 0 // IP_CT_DIR_ORIGINAL
	a.Uint32(unix.NFTA_CT_KEY, unix.NFT_CT_ZONE)
	a.Uint32(unix.NFTA_CT_SREG, 1)
	a.Uint8(unix.NFTA_CT_DIRECTION, original)
	return nil
}

// masqueradeToPort has a flag that the library omits. Without it, the kernel ignores the port.
type masqueradeToPort struct{ expr.Masq }

// MasqueradeToPort is "masquerade to :PORT", from register 1. Its rule has the same limits as that of SetOriginalZone.
func MasqueradeToPort() []expr.Any { return []expr.Any{new(masqueradeToPort)} }

func (*masqueradeToPort) name() string  { return "masq" }
func (*masqueradeToPort) needs() string { return "CONFIG_NFT_MASQ" }

func (*masqueradeToPort) encode(a *netlink.AttributeEncoder) error {
	a.Uint32(unix.NFTA_MASQ_FLAGS, unix.NF_NAT_RANGE_PROTO_SPECIFIED)
	a.Uint32(unix.NFTA_MASQ_REG_PROTO_MIN, 1)
	return nil
}

// appendRawRule writes a rule that has a rawStatement.
func (c *Conn) appendRawRule(r *nftables.Rule) error {
	var needs string
	list := netlink.NewAttributeEncoder()
	list.ByteOrder = binary.BigEndian
	for _, e := range r.Exprs {
		statement, raw := e.(rawStatement)
		if !raw {
			list.Do(unix.NLA_F_NESTED|unix.NFTA_LIST_ELEM, func() ([]byte, error) { return expr.Marshal(byte(r.Table.Family), e) })
			continue
		}
		needs = statement.needs()
		list.Nested(unix.NFTA_LIST_ELEM, func(a *netlink.AttributeEncoder) error {
			a.String(unix.NFTA_EXPR_NAME, statement.name())
			a.Nested(unix.NFTA_EXPR_DATA, statement.encode)
			return nil
		})
	}
	rule := netlink.NewAttributeEncoder()
	rule.String(unix.NFTA_RULE_TABLE, r.Table.Name)
	rule.String(unix.NFTA_RULE_CHAIN, r.Chain.Name)
	rule.Do(unix.NLA_F_NESTED|unix.NFTA_RULE_EXPRESSIONS, list.Encode)
	rule.Bytes(unix.NFTA_RULE_USERDATA, r.UserData)
	data, err := rule.Encode()
	if err == nil {
		_, err = c.exchange(slices.Concat(
			message(unix.NFNL_MSG_BATCH_BEGIN, 0, nftables.TableFamilyUnspecified, nil),
			message(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND, r.Table.Family, data),
			message(unix.NFNL_MSG_BATCH_END, 0, nftables.TableFamilyUnspecified, nil),
		), func(Attrs) {})
	}
	if err != nil {
		return fmt.Errorf("writing a rule to the table %s, which needs %s: %w", r.Table.Name, needs, err)
	}
	return nil
}

package nat

import (
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/nft"
)

// nfgenmsgLen is the length of the header that messages of netfilter have behind that of netlink (struct nfgenmsg).
const nfgenmsgLen = 4

// dump requests a list for the family inet, and calls each with the attributes of every entry.
func dump(kind netlink.HeaderType, attributes []netlink.Attribute, each func(*netlink.AttributeDecoder)) error {
	data, err := netlink.MarshalAttributes(attributes)
	if err != nil {
		return err
	}
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(nft.Timeout)); err != nil {
		return err
	}
	answers, err := conn.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: netlink.Request | netlink.Dump},
		Data:   append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, data...),
	})
	if err != nil {
		return err
	}
	for _, a := range answers {
		if len(a.Data) < nfgenmsgLen {
			continue
		}
		d, err := netlink.NewAttributeDecoder(a.Data[nfgenmsgLen:])
		if err != nil {
			return err
		}
		if each(d); d.Err() != nil {
			return d.Err()
		}
	}
	return nil
}

// ruleNotes returns the user data of the rules of each chain of the table. It needs two requests, however many chains there
// are. github.com/google/nftables would need one for each chain, and decode all expressions.
func ruleNotes() (map[string][]string, error) {
	notes := map[string][]string{}
	err := dump(unix.NFT_MSG_GETCHAIN, nil, func(d *netlink.AttributeDecoder) {
		if table, name := attributePair(d, unix.NFTA_CHAIN_TABLE, unix.NFTA_CHAIN_NAME); text(table) == tableName {
			notes[text(name)] = nil
		}
	})
	if err != nil {
		return nil, err
	}
	ours := []netlink.Attribute{{Type: unix.NFTA_RULE_TABLE, Data: []byte(tableName + "\x00")}}
	return notes, dump(unix.NFT_MSG_GETRULE, ours, func(d *netlink.AttributeDecoder) {
		chain, note := attributePair(d, unix.NFTA_RULE_CHAIN, unix.NFTA_RULE_USERDATA)
		notes[text(chain)] = append(notes[text(chain)], string(note))
	})
}

// attributePair returns the values of two attributes, or nil for one that is missing.
func attributePair(d *netlink.AttributeDecoder, first, second uint16) (a, b []byte) {
	for d.Next() {
		switch d.Type() {
		case first:
			a = d.Bytes()
		case second:
			b = d.Bytes()
		}
	}
	return a, b
}

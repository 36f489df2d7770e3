package nexthop

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestPolicies checks which IPsec policies keep packets from being redirected.
func TestPolicies(t *testing.T) {
	newHost(t)
	whole := func(s string) *net.IPNet {
		_, n, err := net.ParseCIDR(s)
		linktest.Must(t, err)
		return n
	}
	mine, yours, all := whole(here4.String()+"/32"), whole(there4.String()+"/32"), whole("0.0.0.0/0")
	esp := []netlink.XfrmPolicyTmpl{{Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TRANSPORT}}
	const out, in = netlink.XFRM_DIR_OUT, netlink.XFRM_DIR_IN
	for _, c := range []struct {
		name     string
		policies []netlink.XfrmPolicy
		direct   bool
	}{
		{"none", nil, true},
		{"of what leaves", []netlink.XfrmPolicy{{Src: mine, Dst: yours, Dir: out, Tmpls: esp}}, false},
		{"of what arrives", []netlink.XfrmPolicy{{Src: yours, Dst: mine, Dir: in, Tmpls: esp}}, false},
		{"of another host's", []netlink.XfrmPolicy{{Src: whole("203.0.113.7/32"), Dst: all, Dir: out, Tmpls: esp}}, true},
		{"of TCP", []netlink.XfrmPolicy{{Src: mine, Dst: yours, Proto: 6, Dir: out, Tmpls: esp}}, true},
		{"of UDP", []netlink.XfrmPolicy{{Src: mine, Dst: yours, Proto: 17, DstPort: port, Dir: out, Tmpls: esp}}, false},
		{"of an XFRM interface", []netlink.XfrmPolicy{{Src: all, Dst: all, Ifid: 7, Dir: out, Tmpls: esp}}, true},
		{"of marked packets", []netlink.XfrmPolicy{{Src: all, Dst: all, Mark: &netlink.XfrmMark{Value: 7, Mask: 7}, Dir: out, Tmpls: esp}}, true},
		{"that lets pass", []netlink.XfrmPolicy{{Src: all, Dst: all, Dir: out}}, true},
		{"that blocks", []netlink.XfrmPolicy{{Src: all, Dst: all, Dir: out, Action: netlink.XFRM_POLICY_BLOCK}}, false},
		{"of all but this peer", []netlink.XfrmPolicy{
			{Src: all, Dst: all, Dir: out, Priority: 2000, Tmpls: esp}, {Src: all, Dst: yours, Dir: out, Priority: 1000},
		}, true},
		{"of all but less important ones", []netlink.XfrmPolicy{
			{Src: all, Dst: all, Dir: out, Priority: 1000, Tmpls: esp}, {Src: all, Dst: yours, Dir: out, Priority: 2000},
		}, false},
	} {
		for i := range c.policies {
			linktest.Must(t, netlink.XfrmPolicyAdd(&c.policies[i]))
		}
		if _, err := uplink(here4, there4); (err == nil) != c.direct {
			t.Errorf("a policy %s: %v", c.name, err)
		}
		for i := range c.policies {
			linktest.Must(t, netlink.XfrmPolicyDel(&c.policies[i]))
		}
	}
}

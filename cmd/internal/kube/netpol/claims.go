package netpol

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/internal/policy"
)

// ClaimsAnnotation has the Claims of a Node's starting pods, as JSON. It is not on the Pod, where the pod's owner could forge it.
const ClaimsAnnotation = "overlayd/starting-pods"

// Claims has the addresses that the CNI plugin has reported for a node's pods, by UID. The status has them only after the pod's start.
type Claims map[string]Claim

// Claim has the addresses of one pod.
type Claim struct {
	Addresses []netip.Addr `json:"ips"`
	Replaces  []netip.Addr `json:"replaces,omitempty"` // those in the pod's status, which may be of a former sandbox
}

// Add gives addresses to a pod, and takes them from others. status has those that the API lists for it.
func (c Claims) Add(uid string, addresses, status []netip.Addr) {
	maps.DeleteFunc(c, func(_ string, other Claim) bool {
		return slices.ContainsFunc(other.Addresses, func(a netip.Addr) bool { return slices.Contains(addresses, a) })
	})
	c[uid] = Claim{addresses, status}
}

// Annotation returns the value of ClaimsAnnotation, which is empty without claims.
func (c Claims) Annotation() string {
	if len(c) == 0 {
		return ""
	}
	b, _ := json.Marshal(c) // addresses can always be encoded
	return string(b)
}

// Announced returns the claims of a Node, which may be nil. A node can claim only addresses of its podCIDRs.
func Announced(n *corev1.Node) Claims {
	if n == nil {
		return nil
	}
	var all Claims
	if err := json.Unmarshal([]byte(n.Annotations[ClaimsAnnotation]), &all); err != nil {
		return nil // the node's agent replaces a damaged value
	}
	outside := func(a netip.Addr) bool {
		return !slices.ContainsFunc(n.Spec.PodCIDRs, func(text string) bool {
			cidr, err := netip.ParsePrefix(text)
			return err == nil && cidr.Contains(a)
		})
	}
	maps.DeleteFunc(all, func(_ string, c Claim) bool {
		return len(c.Addresses) == 0 || slices.ContainsFunc(c.Addresses, outside)
	})
	return all
}

// ClaimsOf recovers the claims of an earlier process. Its announcements alone do not count, because they outlast a reboot.
func ClaimsOf(former *policy.State, announced Claims) Claims {
	c := Claims{}
	for uid, s := range former.Local {
		c[uid] = Claim{Addresses: s.Addresses}
		if slices.Equal(announced[uid].Addresses, s.Addresses) {
			c[uid] = announced[uid]
		}
	}
	return c
}

// AddressesOf returns the addresses of a pod of the claims' node, and whether they are from a claim. A claim holds while the pod's
// status is still the one that it replaces, or agrees with it.
func (c Claims) AddressesOf(p *Pod) (_ []netip.Addr, claimed bool) {
	claim, has := c[string(p.UID)]
	holds := len(p.Addresses) == 0 || slices.Equal(p.Addresses, claim.Replaces) || claim.inStatus(p)
	if has && holds {
		return claim.Addresses, true
	}
	return p.Addresses, false
}

func (c Claim) inStatus(p *Pod) bool {
	return len(p.Addresses) > 0 && slices.Contains(c.Addresses, p.Addresses[0])
}

func (c Claim) equal(other Claim) bool {
	return slices.Equal(c.Addresses, other.Addresses) && slices.Equal(c.Replaces, other.Replaces)
}

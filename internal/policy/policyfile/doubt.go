package policyfile

import (
	"fmt"
	"slices"

	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/text/yamlfile"
)

// A comma separates peers, and a space separates exceptions. So `A except B, C` allows C, although it reads as a second exception.

// readsAsException reports whether a peer is a block that an earlier peer with exceptions allows anyway. Nobody means that.
func readsAsException(earlier, later *policy.Peer) bool {
	if len(earlier.Except) == 0 || !later.Block.IsValid() {
		return false
	}
	inside := earlier.Block.Contains(later.Block.Addr()) && later.Block.Bits() > earlier.Block.Bits()
	for _, except := range earlier.Except {
		if except.Contains(later.Block.Addr()) && except.Bits() <= later.Block.Bits() {
			return false // it allows a part of an exception again
		}
	}
	return inside
}

// doubtfulPeer returns the index of the first peer that reads as an exception, and an error that says how to write it.
func doubtfulPeer(peers []policy.Peer) (int, error) {
	var withExceptions []*policy.Peer
	for i := range peers {
		peer := &peers[i]
		for _, earlier := range withExceptions {
			if readsAsException(earlier, peer) {
				return i, fmt.Errorf("%v is allowed, because the comma before it ends the exceptions: "+
					"to keep it out, write `%s %v`; to allow it, remove it",
					peer.Block, earlier.Text(Containers), peer.Block)
			}
		}
		if len(peer.Except) > 0 {
			withExceptions = append(withExceptions, peer)
		}
	}
	return -1, nil
}

// Doubt returns an error if a policy of a file allows what its author probably meant to keep out.
func Doubt(p *policy.Policy) error {
	for _, rule := range slices.Concat(p.Rules[:]...) {
		if _, err := doubtfulPeer(rule.Peers); err != nil {
			return err
		}
	}
	return nil
}

// LabelDoubt is Doubt for the policy of a label, in which each item of the list is a rule. A port ends an item beyond doubt.
func LabelDoubt(p *policy.Policy) error {
	var peers []policy.Peer
	for _, rule := range p.Rules[policy.Ingress] {
		peers = append(peers, rule.Peers...)
		if _, err := doubtfulPeer(peers); err != nil {
			return err
		}
		if len(rule.Ports) > 0 {
			peers = nil
		}
	}
	return nil
}

// contradiction returns an error if a selector wants two values of one label, and so selects nothing.
func contradiction(s *policy.Selector) error {
	values := map[string]string{}
	for _, r := range s.Labels {
		other, seen := values[r.Key]
		if seen && other != r.Values[0] {
			return fmt.Errorf("no container has both %s=%s and %v: a space means \"and\"; write one policy or one peer for each value",
				r.Key, other, r)
		}
		values[r.Key] = r.Values[0]
	}
	return nil
}

// ambiguity finds the forms that a file must not have, although stored policies may. p is the policy of d. bare reports whether only
// commas set an item apart. The Key of the error is relative to d.
func (d *definition) ambiguity(p *policy.Policy, bare func(key string) bool) *yamlfile.Error {
	if err := contradiction(&p.Selector); err != nil {
		return errorAt("select", err)
	}
	for i, r := range d.Ingress {
		if bad := ambiguousPeers(r.Peers, fmt.Sprintf("ingress[%d].from", i), bare); bad != nil {
			return bad
		}
	}
	for i, r := range d.Egress {
		if bad := ambiguousPeers(r.Peers, fmt.Sprintf("egress[%d].to", i), bare); bad != nil {
			return bad
		}
	}
	return nil
}

func ambiguousPeers(texts []string, list string, bare func(key string) bool) *yamlfile.Error {
	key := func(i int) string { return fmt.Sprintf("%s[%d]", list, i) }
	peers := make([]policy.Peer, len(texts))
	for i, text := range texts {
		parsed, _ := parsePeers(text) // it was parsed before
		if err := contradiction(&parsed[0].Subjects); err != nil {
			return errorAt(key(i), err)
		}
		if bare(key(i)) {
			peers[i] = parsed[0]
		}
	}
	if i, err := doubtfulPeer(peers); err != nil {
		return errorAt(key(i), err)
	}
	return nil
}

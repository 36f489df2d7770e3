package ruleset

import (
	"errors"
	"slices"

	lookup "github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

func allParts(part) bool { return true }

// Remove removes all rules and routes, also those of earlier releases.
func Remove() error {
	var t Table
	_, err := t.write(new(nft.Ruleset), allParts)
	if nft.Unsupported(err) { // a kernel without nftables has no rules
		err = nil
	}
	return errors.Join(err, t.Close(), setRouting(routing{}, allParts))
}

// RemoveRoutes prepares a host for an earlier release, which would never remove the routes. Packets for encrypted subnets still must not
// leave in clear text while no daemon runs. So a rule in the table replaces those routes first, and the next daemon removes that.
func RemoveRoutes() error {
	have, _, err := readRouting(true)
	if err != nil {
		return err
	}
	main, err := lookup.Main()
	if err != nil {
		return err
	}
	subnets, except := have.encrypted()
	for _, r := range main {
		// A specific route of the host into an encrypted subnet keeps working, as it did under the routing rules.
		dst := lookup.Destination(&r)
		isSpecific := dst.Bits() > lookup.MaxDefaultBits && r.Protocol != blockProtocol
		if isSpecific && slices.ContainsFunc(subnets, dst.Overlaps) {
			except = append(except, dst)
		}
	}
	b := new(builder)
	b.blockEncrypted(subnets, except)
	b.Keep = func(string) bool { return true }
	_, err = nft.With(family, TableName, func(t *nft.Table) (nft.Change, error) { return t.Apply(&b.Ruleset) })
	if err != nil && !nft.Unsupported(err) {
		return err
	}
	return setRouting(routing{}, allParts)
}

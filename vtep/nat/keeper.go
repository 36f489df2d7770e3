package nat

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Keeper keeps the table of one network namespace. It remembers what it wrote, and reads the table only when somebody else has
// changed it since: with a thousand networks that takes most of a second. The zero Keeper knows nothing yet. Close it after use.
type Keeper struct {
	// NoTransit says in which families the host forwards for containers only. Apply reads it.
	NoTransit Families

	networks   map[string]*networkRules // ruleset.byNetwork of the last call
	known      *found
	changes    *changes // nil until the first call
	generation uint64   // of changes when the table was as known
	reread     bool     // since the last call of Interrupted
}

// Close forgets the table, which stays as it is.
func (k *Keeper) Close() (err error) {
	if k.changes != nil {
		err = k.changes.close()
	}
	*k = Keeper{}
	return err
}

// Interrupted reports whether the rules may have been missing at some time since its last call: Apply had to read the table, because it
// was new to the Keeper or somebody else had changed it.
func (k *Keeper) Interrupted() bool {
	was := k.reread
	k.reread = false
	return was
}

// Apply makes the table that for networks, and reports whether it was another, or none. Without networks there is no table.
// On an error nothing has changed.
func (k *Keeper) Apply(networks []Network) (changed bool, err error) {
	conn, err := open(nftables.AsLasting())
	if err != nil {
		return false, err
	}
	defer conn.CloseLasting()
	if k.changes == nil {
		if k.changes, err = followChanges(); err != nil {
			return false, err
		}
	}
	before := k.changes.generation()
	have := k.known
	if have == nil || k.generation != before {
		k.reread = true
		if have, err = read(conn); err != nil {
			return false, err
		}
	}
	k.known, k.generation = have, before
	if len(networks) == 0 {
		if have == nil {
			return false, nil
		}
		k.known = nil
		return true, Remove()
	}
	want := compose(networks, k.networks)
	want.closeTransit(k.NoTransit)
	k.networks = want.byNetwork
	if have.is(want) {
		return false, nil
	}
	k.known = nil
	err = write(have, want)
	if err != nil && have != nil {
		// Chains of another version, or of somebody else, may be in the way. Then the counters begin anew.
		err = write(nil, want)
	}
	if errors.Is(err, unix.ENOENT) { // nothing else that it names can be missing
		err = fmt.Errorf("the kernel lacks something that rules need: load the modules nft_ct, nft_nat, nft_masq and nft_fib_inet: %w", err)
	}
	if err != nil {
		return false, fmt.Errorf("writing the table inet %s to nftables: %w", tableName, err)
	}
	if after := k.changes.generation(); after == before+1 { // or else somebody may have changed the table as well
		k.known, k.generation = want.found(), after
	}
	return true, nil
}

package guard

import (
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

func once[T any](f func(*Keeper) (T, error)) (T, error) {
	return nft.With(family, tableName, func(t *nft.Table) (T, error) { return f(&Keeper{table: t}) })
}

// Apply is Keeper.Apply for a single use. It reads the whole table.
func Apply(ports []Port) (changed bool, err error) {
	return once(func(k *Keeper) (bool, error) { return k.Apply(ports) })
}

// Counts is Keeper.Counts for a single use.
func Counts() (map[forward.DropReason]Count, error) { return once((*Keeper).Counts) }

// Strangers is Keeper.Strangers for a single use.
func Strangers() (map[addr.MAC]Count, error) { return once((*Keeper).Strangers) }

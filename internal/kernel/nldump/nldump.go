package nldump

import (
	"errors"

	"github.com/vishvananda/netlink"
)

const attempts = 10

// Retry calls dump until it is not interrupted, ten times at most. It returns the last result and its error.
func Retry[T any](dump func() (T, error)) (result T, err error) {
	for range attempts {
		result, err = dump()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return result, err
}

// BestEffort is Retry for a caller that only reports. It accepts the last result on a host that never stops changing.
func BestEffort[T any](dump func() (T, error)) (T, error) {
	result, err := Retry(dump)
	return result, IgnoreInterrupted(err)
}

// IgnoreInterrupted returns nil if err says that every attempt was interrupted, and otherwise err.
func IgnoreInterrupted(err error) error {
	if errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil
	}
	return err
}

//test:norace

package nldump

import (
	"errors"
	"fmt"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestRetry(t *testing.T) {
	interrupted := fmt.Errorf("list: %w", netlink.ErrDumpInterrupted)
	for _, c := range []struct {
		name          string
		with          func(func() (int, error)) (int, error)
		interruptions int
		then          error
		calls         int
		want          error
	}{
		{"complete", Retry[int], 0, nil, 1, nil},
		{"interrupted twice", Retry[int], 2, nil, 3, nil},
		{"failed", Retry[int], 1, unix.EPERM, 2, unix.EPERM},
		{"never complete", Retry[int], 1000, nil, attempts, netlink.ErrDumpInterrupted},
		{"best effort, never complete", BestEffort[int], 1000, nil, attempts, nil},
		{"best effort, failed", BestEffort[int], 1, unix.EPERM, 2, unix.EPERM},
	} {
		calls := 0
		got, err := c.with(func() (int, error) {
			if calls++; calls <= c.interruptions {
				return calls, interrupted
			}
			return calls, c.then
		})
		if got != c.calls || calls != c.calls || !errors.Is(err, c.want) {
			t.Errorf("%s: the result of call %d of %d, with error %v; want call %d and %v", c.name, got, calls, err, c.calls, c.want)
		}
	}
}

//go:build clocks && !race

package cluster

import (
	"time"
)

func init() { setAhead = time.SetAhead }

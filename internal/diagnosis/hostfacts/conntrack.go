package hostfacts

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/kernel/procfile"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
)

// Tracking is the state of the conntrack table in the host's namespace.
type Tracking struct {
	Entries, Limit uint64 // 0 for Limit: conntrack is not loaded
	Dropped        uint64 // packets dropped because the table was full
	Evicted        uint64 // unreplied entries that made room for others
	Collided       uint64 // packets dropped because another connection had got the same addresses and ports at the same time
	Predictable    []string
}

const (
	entriesSysctl = "net/netfilter/nf_conntrack_count"
	limitSysctl   = "net/netfilter/nf_conntrack_max"
	countsFile    = "/proc/thread-self/net/stat/nf_conntrack"
)

// ReadTracking returns the current state, without Predictable. It is zero if conntrack is not loaded.
func ReadTracking() Tracking {
	entries, limit := number(sysctl.Get(entriesSysctl)), number(sysctl.Get(limitSysctl))
	sums := ConntrackCounts()
	if len(sums) == 0 && limit > 0 { // a kernel without CONFIG_NF_CONNTRACK_PROCFS
		counts, _ := ctflow.Counts()
		sums = map[string]uint64{
			"insert_failed": counts[ctflow.InsertFailed],
			"drop":          counts[ctflow.Drop],
			"early_drop":    counts[ctflow.EarlyDrop],
		}
	}
	collided := sums["insert_failed"] // which the kernel counts as a drop too
	return Tracking{
		Entries:  entries,
		Limit:    limit,
		Dropped:  sums["drop"] - min(sums["drop"], collided),
		Evicted:  sums["early_drop"],
		Collided: collided,
	}
}

// ConntrackCounts returns the statistics of conntrack by the names of their columns. It is empty without their file in /proc.
func ConntrackCounts() map[string]uint64 { return parseCounts(procfile.Read(countsFile)) }

// number parses a decimal number, and returns 0 on error.
func number(text string) uint64 {
	n, _ := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	return n
}

// parseCounts adds up the columns of the file, which has a line of hexadecimal numbers for each CPU.
func parseCounts(text string) map[string]uint64 {
	header, rest, _ := strings.Cut(text, "\n")
	names, sums := strings.Fields(header), map[string]uint64{}
	for line := range strings.Lines(rest) {
		for i, f := range strings.Fields(line) {
			if n, err := strconv.ParseUint(f, 16, 64); err == nil && i < len(names) {
				sums[names[i]] += n
			}
		}
	}
	return sums
}

// ConntrackPercent returns how full the table is.
func (s *State) ConntrackPercent() uint64 { return 100 * s.Tracking.Entries / max(1, s.Tracking.Limit) }

// ConntrackNearlyFull reports whether the table is worth a finding.
func (s *State) ConntrackNearlyFull() bool {
	return s.Tracking.Limit > 0 && s.ConntrackPercent() >= nearlyFull
}

// RaiseConntrack returns the fix that doubles the table.
func (s *State) RaiseConntrack(root fs.FS) fix.Fix {
	return fix.Sysctl(root, "net.netfilter.nf_conntrack_max", 2*s.Tracking.Limit)
}

func (s *State) conntrack(root fs.FS) (out []Finding) {
	t := &s.Tracking
	overflow := func(f Finding) {
		f.Remedy = "raise the limit: " + s.RaiseConntrack(root).String()
		out = append(out, f)
	}
	dropped, evicted := s.Lost[ConntrackDropped], s.Lost[ConntrackEvicted]
	if dropped > 0 {
		problem := fmt.Sprintf("the conntrack table was full, and %d packets of new connections were dropped", dropped)
		overflow(Finding{Check: ConntrackDropped, Lost: true, Problem: problem})
	}
	if evicted > 0 {
		problem := fmt.Sprintf("the conntrack table was full, and %d unreplied entries were evicted", evicted)
		overflow(Finding{Check: ConntrackEvicted, Lost: true, Problem: problem})
	}
	if s.ConntrackNearlyFull() {
		overflow(Finding{
			Check: ConntrackFull, Lost: s.ConntrackPercent() >= full || dropped+evicted > 0,
			Problem: fmt.Sprintf("the conntrack table is %d %% full, with %d of %d entries", s.ConntrackPercent(), t.Entries, t.Limit),
			Effect:  "new connections through this host fail when it is full",
		})
	}
	if n := s.Lost[ConntrackCollided]; n > 0 {
		f := Finding{
			Check: ConntrackCollided, Lost: true,
			Problem: fmt.Sprintf("%d packets were dropped because two connections got the same port at the same time", n),
			Remedy:  "look for masquerade rules without --random-fully in `iptables-save -t nat`",
		}
		if len(t.Predictable) > 0 {
			f.Remedy = "add --random-fully to the masquerade rules in " + strings.Join(t.Predictable, ", ")
		}
		out = append(out, f)
	}
	return out
}

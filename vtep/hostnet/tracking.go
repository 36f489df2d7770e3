package hostnet

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/ctflow"
	"github.com/overlayd/overlayd/internal/fix"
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
	entriesFile = "/proc/sys/net/netfilter/nf_conntrack_count"
	limitFile   = "/proc/sys/net/netfilter/nf_conntrack_max"
	countsFile  = "/proc/thread-self/net/stat/nf_conntrack"
)

// The kinds of problems, in the order in which they are reported.
const (
	shared     = "address_shared"
	corrupted  = "checksum"
	dropped    = "conntrack_dropped"
	evicted    = "conntrack_evicted"
	collided   = "conntrack_collided"
	overflowed = "neighbors_dropped"
	full       = "conntrack_full"
	neighbors  = "neighbors_full"
)

var kinds = []string{shared, corrupted, dropped, evicted, collided, overflowed, full, neighbors}

// A table is reported from fullPercent on. A loss is reported for the duration recent.
const (
	fullPercent = 80
	recent      = 10 * time.Minute
)

// counts is one reading of the kernel's counters.
type counts struct {
	tracking  Tracking
	neighbors []Neighbors
	corrupted uint64 // UDP datagrams with a wrong checksum
}

// count reads the counters. Those that a kernel lacks are zero.
func count() *counts {
	c := &counts{tracking: ReadTracking(), corrupted: corruptedDatagrams()}
	c.neighbors, _ = ReadNeighbors()
	return c
}

func (c *counts) losses() map[string]uint64 {
	t := &c.tracking
	out := map[string]uint64{dropped: t.Dropped, evicted: t.Evicted, collided: t.Collided, corrupted: c.corrupted}
	for _, n := range c.neighbors {
		out[overflowed] += n.Overflows
	}
	return out
}

// ReadTracking returns the current state, without Predictable. It is zero if conntrack is not loaded.
func ReadTracking() Tracking {
	entries, limit := number(readText(entriesFile)), number(readText(limitFile))
	sums := parseCounts(readText(countsFile))
	if len(sums) == 0 && limit > 0 { // a kernel without CONFIG_NF_CONNTRACK_PROCFS
		counts, _ := ctflow.Counts()
		sums = map[string]uint64{"insert_failed": counts[ctflow.InsertFailed], "drop": counts[ctflow.Drop], "early_drop": counts[ctflow.EarlyDrop]}
	}
	collided := sums["insert_failed"] // which the kernel counts as a drop too
	return Tracking{Entries: entries, Limit: limit, Dropped: sums["drop"] - min(sums["drop"], collided), Evicted: sums["early_drop"], Collided: collided}
}

// readText returns "" for a file that this kernel does not have.
func readText(file string) string {
	b, _ := os.ReadFile(file)
	return string(b)
}

// number parses a decimal number, and returns 0 on error.
func number(text string) uint64 {
	n, _ := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	return n
}

// corruptedDatagrams returns how many UDP datagrams this host has dropped for their checksum.
func corruptedDatagrams() (sum uint64) {
	column := 0 // snmp has a line of names and a line of numbers for UDP; snmp6 has a line for each counter
	for line := range strings.Lines(readText("/proc/thread-self/net/snmp") + readText("/proc/thread-self/net/snmp6")) {
		switch f := strings.Fields(line); {
		case len(f) == 2 && f[0] == "Udp6InCsumErrors":
			sum += number(f[1])
		case len(f) == 0 || f[0] != "Udp:":
		case column == 0:
			column = slices.Index(f, "InCsumErrors")
		case column > 0 && column < len(f):
			sum += number(f[column])
		}
	}
	return sum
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

// raise returns the fix that gives the table four times its size.
func (n Neighbors) raise() fix.Fix {
	return fix.Sysctl(fix.Host(), n.sysctl()+".gc_thresh3", 4*uint64(n.Limit))
}

// problems returns the problems of the host, by kind. h.mu is held.
func (h *Host) problems(now *counts) map[string]Finding {
	out := map[string]Finding{}
	t := now.tracking
	more := ""
	if t.Entries*100 >= t.Limit*fullPercent || len(h.lost) > 0 { // the fix reads files
		more = "raise the limit: " + fix.Sysctl(fix.Host(), "net.netfilter.nf_conntrack_max", 2*t.Limit).String()
	}
	if t.Limit > 0 && t.Entries*100 >= t.Limit*fullPercent {
		out[full] = Finding{
			Problem: fmt.Sprintf("the conntrack table is %d %% full, with %d of %d entries", t.Entries*100/t.Limit, t.Entries, t.Limit),
			Effect:  "new connections through this host fail when it is full", Remedy: more,
		}
	}
	for _, n := range now.neighbors {
		if limit := uint64(n.Limit); n.nearlyFull() {
			out[neighbors] = Finding{
				Problem: fmt.Sprintf("the kernel's neighbour table %s is %d %% full, with %d of %d entries", n.Name, uint64(n.Entries)*100/limit, n.Entries, n.Limit),
				Effect:  "this host and its containers cannot reach new neighbours when it is full",
				Remedy:  "raise the limit: " + n.raise().String(),
			}
		}
	}
	if len(h.duplicates) > 0 {
		out[shared] = h.duplicates[0].finding()
	}
	for kind, l := range h.lost {
		if time.Since(l.at) > recent {
			continue
		}
		f := Finding{Lost: true}
		switch kind {
		case dropped:
			f.Problem, f.Remedy = fmt.Sprintf("the conntrack table was full, and %d packets of new connections were dropped", l.packets), more
		case evicted:
			f.Problem, f.Remedy = fmt.Sprintf("the conntrack table was full, and %d unreplied entries were evicted", l.packets), more
		case collided:
			f.Problem = fmt.Sprintf("%d packets were dropped because two connections got the same port at the same time", l.packets)
			if rules := predictable(); len(rules) > 0 {
				f.Remedy = "add --random-fully to the masquerade rules in " + strings.Join(rules, ", ")
			} else {
				f.Remedy = "look for masquerade rules without --random-fully in `iptables-save -t nat`"
			}
		case overflowed:
			f.Problem = fmt.Sprintf("the kernel's neighbour table was full %d times, so packets to new neighbours were dropped", l.packets)
			var all fix.Fix
			for _, n := range now.neighbors {
				all = all.And(n.raise())
			}
			f.Remedy = "raise the limits: " + all.String()
		case corrupted:
			f.Problem = fmt.Sprintf("%d UDP datagrams came with a wrong checksum, and the kernel dropped them", l.packets)
			f.Effect = "if they are VXLAN, large transfers from that host stall"
			f.Remedy = "turn off the checksum offload of the card that sends them: `ethtool -K DEVICE tx off` there, or `rx off` here; to keep that, set TransmitChecksumOffload=no in a .link file of systemd, or ethtool.feature-tx in NetworkManager"
		}
		out[kind] = f
	}
	for kind, f := range out {
		f.Check = kind
		out[kind] = f
	}
	return out
}

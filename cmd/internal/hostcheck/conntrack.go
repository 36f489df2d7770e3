package hostcheck

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/ctflow"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/fix"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// conntrack compares two readings of the counters, which count since the boot.
func (r *run) conntrack(ctx context.Context, before, now hostnet.Tracking) {
	if now.Limit == 0 {
		return
	}
	const nearlyFull, full = 80, 99 // percent
	raise := fix.Sysctl(fix.Host(), "net.netfilter.nf_conntrack_max", 2*now.Limit).String()
	if lost, percent := now.Dropped+now.Evicted, 100*now.Entries/now.Limit; percent >= nearlyFull {
		weight := api.WeightRisk
		if percent >= full || lost > before.Dropped+before.Evicted {
			weight = api.WeightLoss
		}
		ctx, cancel := context.WithTimeout(ctx, dockerTime)
		defer cancel()
		who, remedy, err := fillers(r.docker.ContainerAddresses(ctx), r.rules)
		if err != nil && r.privileged {
			r.note("Left out: who fills the conntrack table: %v.", err)
		}
		r.add(weight, "conntrack_full", fmt.Sprintf("the conntrack table is %d %% full, with %d of %d entries%s", percent, now.Entries, now.Limit, who),
			"new connections through this host fail while it is full", raise+remedy)
	} else if lost > 0 {
		r.add(api.WeightNotice, "conntrack_dropped", fmt.Sprintf("the conntrack table has overflowed %d times since the boot, and is %d %% full now", lost, percent),
			"new connections failed then", "unless the limit has been raised since, "+raise)
	}
	if now.Collided == 0 {
		return
	}
	weight, remedy := api.WeightRisk, randomPorts(r.rules)
	if now.Collided > before.Collided {
		weight = api.WeightLoss
	}
	switch {
	case !r.privileged:
		remedy = "run doctor as root: it prints the fix for each masquerade rule"
	case remedy == "" && weight == api.WeightRisk:
		r.note("insert_failed of conntrack is %d and does not rise. No rule masquerades containers without random ports.", now.Collided)
		return
	}
	r.add(weight, "conntrack_collided",
		fmt.Sprintf("connections race for SNAT ports: insert_failed has counted %d lost packets since the boot, and %d just now", now.Collided, now.Collided-before.Collided),
		"such a TCP connection waits 1 s or 3 s, and a DNS query 5 s",
		cmp.Or(remedy, "containers get random ports already: look for other SNAT rules, or for a port range that is too small, in `iptables -t nat -S` and `nft list ruleset`"))
}

// fillers describes the largest users of the conntrack table, as suffixes for a finding's problem and remedy. names
// maps addresses to container names.
func fillers(names map[netip.Addr]string, rules *firewall.Ruleset) (who, remedy string, err error) {
	const sample = 10_000
	flows, err := ctflow.Sample(sample)
	if len(flows) == 0 {
		return "", "", err
	}
	sources, targets, ports, unanswered := map[string]int{}, map[string]int{}, map[string]int{}, 0
	name := func(a netip.Addr) string {
		if names[a] != "" {
			return fmt.Sprintf("container %s (%v)", names[a], a)
		}
		return a.String()
	}
	for _, f := range flows {
		sources[name(f.Original.Src.Addr())]++
		targets[name(f.Reply.Src.Addr())]++
		if protocol := map[byte]string{unix.IPPROTO_TCP: "TCP", unix.IPPROTO_UDP: "UDP"}[f.Original.Protocol]; protocol != "" {
			ports[fmt.Sprint(protocol, " port ", f.Original.Dst.Port())]++
		}
		if !f.Replied {
			unanswered++
		}
	}
	facts := slices.Concat(shares("come from", sources, len(flows)), shares("go to", targets, len(flows)), shares("go to", ports, len(flows)))
	who = ": " + strings.Join(append(facts, fmt.Sprintf("%d %% have had no reply", 100*unanswered/len(flows))), ", ")
	for _, port := range []int{4789, 8472} { // Flannel has the second
		if 3*ports[fmt.Sprint("UDP port ", port)] > len(flows) {
			var now, later fix.Fix
			for _, chain := range []string{"PREROUTING", "OUTPUT"} {
				rule := fix.Extra{Table: "raw", Chain: chain, Args: []string{"-p", "udp", "--dport", fmt.Sprint(port), "-j", "NOTRACK"}}
				now.Commands, later = append(now.Commands, rule.Command()), later.And(rule.Keep(fix.Host(), fix.ManagerOf(rules)))
			}
			remedy = ". VXLAN needs no entries unless the host translates it or accepts it by state. To exempt it, " + now.And(later).String()
		}
	}
	return who, remedy, nil
}

// shares describes the two largest counts, if they have a tenth of the total.
func shares(verb string, counts map[string]int, total int) (out []string) {
	keys := slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b)) })
	for _, k := range keys[:min(2, len(keys))] {
		if 10*counts[k] >= total {
			out = append(out, fmt.Sprintf("%d %% %s %s", 100*counts[k]/total, verb, k))
		}
	}
	return out
}

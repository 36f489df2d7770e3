package locate

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// maxTraced is how many pairs one run traces. All test packets are under way at once.
const maxTraced = 12

// path is what a test packet depends on. The lookups of all names at one server share it.
type path struct {
	namespace uint64
	protocol  facts.Protocol
	client    netip.Addr // only for inbound attempts
	server    netip.AddrPort
}

func pathOf(a *facts.Attempts) path {
	r := path{namespace: a.Namespace, protocol: a.Protocol, server: a.Server}
	if a.Inbound {
		r.client = a.Client
	}
	return r
}

// needsTrace reports whether a test packet can say more about some attempts. It cannot if a name server has responded.
func needsTrace(a *facts.Attempts) bool {
	if a.Test && a.Total() == 0 {
		return true
	}
	// A container need not answer the datagrams that it has received.
	datagramsToContainer := a.Inbound && a.Container != "" && a.Protocol == facts.UDP
	if datagramsToContainer && a.Silent() && !a.Lost {
		return false
	}
	unanswered := a.Unsuccessful() - a.Outcomes[facts.NoSuchName] - a.Outcomes[facts.ServerFailure]
	return unanswered > 0 && (!a.Replaced || a.Protocol == facts.DNS)
}

// choose returns the attempts to trace. Each server has its turn before any gets a second. Within a turn, certain failures come
// first.
func choose(all []*facts.Attempts) []*facts.Attempts {
	var chosen []*facts.Attempts
	known, turns, turn := map[path]bool{}, map[netip.AddrPort]int{}, map[*facts.Attempts]int{}
	for _, a := range all {
		if needsTrace(a) && !known[pathOf(a)] {
			known[pathOf(a)] = true
			turn[a] = turns[a.Server]
			turns[a.Server]++
			chosen = append(chosen, a)
		}
	}
	doubt := func(a *facts.Attempts) int {
		if a.Test || a.Failed() {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(chosen, func(a, b *facts.Attempts) int {
		return cmp.Or(turn[a]-turn[b], doubt(a)-doubt(b), b.Unsuccessful()-a.Unsuccessful())
	})
	return chosen[:min(len(chosen), maxTraced)]
}

// spread gives the attempts that were not traced the trace of others that stands for them.
func spread(all, traced []*facts.Attempts) {
	for _, a := range all {
		if a.Trace != nil || !needsTrace(a) {
			continue
		}
		i := slices.IndexFunc(traced, func(t *facts.Attempts) bool { return pathOf(t) == pathOf(a) })
		if i < 0 {
			i = slices.IndexFunc(traced, func(t *facts.Attempts) bool { return standsFor(t, a) })
		}
		if i >= 0 {
			a.Trace = traced[i].Trace
		}
	}
}

// standsFor reports whether the attempts of two clients probably end at one place: they fail alike at one server, and not in the client
// that was traced.
func standsFor(traced, other *facts.Attempts) bool {
	if traced.Trace == nil || other.Server.Addr().IsLoopback() {
		return false
	}
	alike := traced.Server == other.Server && traced.Protocol == other.Protocol && traced.Worst() == other.Worst()
	inClient := !traced.Inbound && traced.Trace.End.GetPlace() == cause.PlaceContainer.Named(traced.Container)
	return alike && traced.Inbound == other.Inbound && !inClient
}

package watch

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
)

// attempts returns what the ledger has counted, and removes the search domains from l.names.
func (l *ledger) attempts(domains []string) (all []*facts.Attempts) {
	queries := map[pair]*tally{}
	servesNames := false
	for who, t := range l.tallies {
		if who.protocol == facts.DNS {
			queries[who] = t
			continue
		}
		servesNames = servesNames || who.inbound && who.server.Port() == dnsPort
		all = append(all, who.attempts(t.outcomes))
	}
	for address, name := range l.names {
		l.names[address] = slices.MinFunc(stems(name, domains), byLength)
	}
	for _, a := range lookups(queries, domains) {
		// A name server passes on the queries of others, with their search domains.
		if missing := a.Outcomes[facts.NoSuchName]; servesNames && missing > 0 {
			a.Outcomes[facts.Answered] += missing
			delete(a.Outcomes, facts.NoSuchName)
		}
		all = append(all, a)
	}
	return all
}

func (who pair) attempts(outcomes map[facts.Outcome]int) *facts.Attempts {
	return &facts.Attempts{
		Inbound: who.inbound, Protocol: who.protocol, Client: who.client, Server: who.server, Name: who.name, Outcomes: outcomes,
	}
}

// stems returns the names that a program may have asked for, if its resolver sends a query for this one.
func stems(name string, domains []string) []string {
	all := []string{name}
	for _, domain := range domains {
		if stem, found := strings.CutSuffix(name, "."+strings.ToLower(strings.Trim(domain, "."))); found {
			all = append(all, stem)
		}
	}
	return all
}

func byLength(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b)) }

// lookups joins the queries for one name, with all its search domains and record types. A lookup fails only if all of them do.
func lookups(queries map[pair]*tally, domains []string) (all []*facts.Attempts) {
	// A query belongs to the stem that it shares with the most other names.
	names, shared := map[string]bool{}, map[string]int{}
	resolved := map[string]bool{} // by stem
	for who, t := range queries {
		for _, stem := range stems(who.name, domains) {
			resolved[stem] = resolved[stem] || t.works
			if !names[who.name] {
				shared[stem]++
			}
		}
		names[who.name] = true
	}
	byStem := map[pair]map[facts.Outcome]int{}
	responds := map[netip.AddrPort]bool{}
	for who, t := range queries {
		responds[who.server] = responds[who.server] || t.responded()
		candidates := stems(who.name, domains)
		who.name = slices.MinFunc(candidates, func(a, b string) int { return cmp.Or(shared[b]-shared[a], byLength(a, b)) })
		who.kind = 0
		works := slices.ContainsFunc(candidates, func(stem string) bool { return resolved[stem] })
		resolved[who.name] = works || resolved[who.name]
		outcomes := t.ofLookups(works)
		if byStem[who] == nil {
			byStem[who] = map[facts.Outcome]int{}
		}
		for outcome, n := range outcomes { // each lookup sends one query for each domain and record type
			byStem[who][outcome] = max(byStem[who][outcome], n)
		}
	}
	for who, outcomes := range byStem {
		if len(outcomes) == 0 {
			continue
		}
		a := who.attempts(outcomes)
		// Another server, or a later try, has answered.
		a.Replaced = resolved[who.name] && (!responds[who.server] || outcomes[facts.Answered] == 0)
		all = append(all, a)
	}
	return withoutForwarded(all)
}

// withoutForwarded lists a lookup once if Docker's resolver in the container has passed it on.
func withoutForwarded(all []*facts.Attempts) []*facts.Attempts {
	upstream := map[string]bool{}
	for _, a := range all {
		upstream[a.Name] = upstream[a.Name] || !a.Server.Addr().IsLoopback()
	}
	return slices.DeleteFunc(all, func(a *facts.Attempts) bool { return resolver.IsDocker(a.Server.Addr()) && upstream[a.Name] })
}

// responded reports whether the server has sent any response.
func (t *tally) responded() bool {
	return t.works || t.empty+t.outcomes[facts.NoSuchName]+t.outcomes[facts.ServerFailure] > 0
}

// ofLookups returns the outcomes that a program notices. works says that some query for its name has got a record.
func (t *tally) ofLookups(works bool) map[facts.Outcome]int {
	outcomes := maps.Clone(t.outcomes)
	if works && !t.works { // otherwise this very query fails at times
		delete(outcomes, facts.NoSuchName)
		delete(outcomes, facts.ServerFailure)
	}
	if len(t.outcomes) == 0 && t.empty > 0 && !works {
		outcomes[facts.Answered] = t.empty
	}
	return outcomes
}

package rules

import (
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = register(daemon, withDaemon(failingResolver))

// failingResolver reports a DNS server of the host that drops or fails some of the containers' queries. The forwarder itself
// reports servers that answer none.
func failingResolver(_ *facts.Snapshot, d *facts.Daemon, r *report) {
	// A few names that always fail are the fault of their own servers. Cold caches make some answers late.
	const minQueries, minNames, failedPercent, latePercent = 5, 3, 5, 30
	if withCheck(d.Problems, cause.CheckNames) != nil {
		return
	}
	for _, x := range d.Resolvers {
		many := func(n, percent uint64) bool { return n >= minQueries && 100*n >= percent*x.Queries }
		if x.Names < minNames || !many(x.Unanswered+x.Failed, failedPercent) && !many(x.Unanswered+x.Failed+x.Late, latePercent) {
			continue
		}
		var parts []string
		for i, n := range []uint64{x.Unanswered, x.Failed, x.Late} {
			if n > 0 {
				parts = append(parts, fmt.Sprint(n, []string{" got no answer", " got SERVFAIL or REFUSED", " took over 0.75 s"}[i]))
			}
		}
		id := cause.Resolver
		switch {
		case many(x.Lost, failedPercent):
			id = cause.ResolverDrops
		case x.Failed > x.Unanswered+x.Late:
			id = cause.ResolverFails
		}
		r.add(id.With(args{
			"server":  x.Address,
			"queries": x.Queries,
			"counts":  strings.Join(parts, ", "),
			"cache":   x.Address.IsLoopback(),
		}))
	}
}

package resolver

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
)

// IsName reports whether a client could ask its resolver for a text.
func IsName(text string) bool {
	_, valid := dns.IsDomainName(text)
	_, notAddress := netip.ParseAddr(text)
	return valid && notAddress != nil && !strings.ContainsAny(text, "/@")
}

// Known is what a name means to explain: containers of this host, or entries of the cluster's directory. It may be empty.
type Known struct {
	Addresses []netip.Addr
	Served    bool // a name server for containers would give the client these addresses
}

// Choice says how explain goes on after a lookup.
type Choice int

const (
	UseKnown    Choice = iota // follow the connection to what explain knows by the name
	UseAnswer                 // follow it to the address that the client got
	Fail                      // the client gets no further
	FollowQuery               // the client gets no further, because its name server is silent
)

// Choose decides what a name means. The step says why, and is nil if there is nothing to say.
func (l Lookup) Choose(name string, k Known) (Choice, *overlaydv1.Step) {
	known := len(k.Addresses) > 0
	args := cause.Args{"name": name, "server": l.Server, "code": l.Code, "docker": l.ByDocker()}
	switch {
	case slices.Contains(k.Addresses, l.Address):
		return UseKnown, nil
	case l.Address.IsValid() && known:
		args["address"], args["known"] = l.Address, k.Addresses[0]
		return UseAnswer, verdict.Warns(cause.StepOtherAddress, args)
	case l.Address.IsValid():
		return UseAnswer, nil
	case known && !k.Served:
		return UseKnown, nil
	case known && l.lacksContainers():
		args["silent"] = l.Server.IsValid() && l.Code == ""
		return UseKnown, verdict.Warns(cause.StepNameNotServed, args)
	case !l.Server.IsValid():
		return Fail, verdict.Drops(cause.StepNoNameServer, args)
	case l.denied():
		return Fail, verdict.Drops(cause.StepNoSuchName, args)
	case l.Code != "":
		return Fail, verdict.Drops(cause.StepNameServerFails, args)
	}
	return FollowQuery, verdict.Warns(cause.StepNoDNSAnswer, args)
}

// Unanswered returns the last step for a silent name server, if nothing is known to stop the query.
func (l Lookup) Unanswered(name string) *overlaydv1.Step {
	return verdict.Drops(cause.StepNameServerFails, cause.Args{"name": name, "server": l.Server, "docker": l.ByDocker()})
}

// IsDocker reports whether an address is that of Docker's name server in each container.
func IsDocker(a netip.Addr) bool { return a == netip.AddrFrom4([4]byte{127, 0, 0, 11}) }

// ByDocker reports whether the name server is Docker's.
func (l Lookup) ByDocker() bool { return IsDocker(l.Server) }

// denied reports whether the server says that the name has no address.
func (l Lookup) denied() bool {
	return l.Code == dns.RcodeToString[dns.RcodeNameError] || l.Code == dns.RcodeToString[dns.RcodeSuccess]
}

// lacksContainers reports whether the client was never meant to resolve the names of containers. A server of its own that is silent or
// fails may be meant to.
func (l Lookup) lacksContainers() bool {
	if l.ByDocker() || vtep.IsResolver(l.Server) {
		return false
	}
	return !l.Server.IsValid() || l.Inherited || l.denied()
}

// Shared returns a warning if a name leads to containers that do not look like replicas, or nil. The names of replicas differ only in
// their numbers, or in the slot and ID of a Swarm's task.
func Shared(name string, containers []string) *overlaydv1.Step {
	stem := func(container string) string {
		service, _, _ := strings.Cut(container, ".")
		return strings.TrimRight(service, "0123456789")
	}
	if !slices.ContainsFunc(containers, func(c string) bool { return stem(c) != stem(containers[0]) }) {
		return nil
	}
	all := slices.Compact(slices.Sorted(slices.Values(containers)))
	return verdict.Warns(cause.StepSharedName, cause.Args{"name": name, "containers": printable.List(all)})
}

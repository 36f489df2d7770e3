package migrate

import (
	"fmt"
	"slices"
	"strings"
)

// Invariant is something that holds before the move, and on which an operator may rely.
type Invariant struct {
	Name   string `json:"name"`   // KIND:SUBJECT, by which --accept names it
	Holds  string `json:"holds"`  // what is true now
	Change string `json:"change"` // what the move would make of it; "" = it is kept
	Fix    string `json:"fix"`    // how the operator can keep it
	// Accepted is set if the operator has accepted Change. Any other change is a refusal.
	Accepted bool `json:"accepted"`
}

// kind is the first part of an Invariant's name.
type kind string

const (
	pathKind       kind = "path"       // the interfaces of the traffic between the nodes
	encryptionKind kind = "encryption" // of a network or of the routing mesh
	portsKind      kind = "ports"      // who reaches the published ports
	policyKind     kind = "policy"     // who reaches a service
	dataKind       kind = "data"       // a task's node, if it has data there
	nameKind       kind = "name"       // the server that a name leads to
	jobKind        kind = "job"        // the next run of a job reaches its servers
	startKind      kind = "start"      // a container can start again
)

var kinds = []kind{pathKind, encryptionKind, portsKind, policyKind, dataKind, nameKind, jobKind, startKind}

// CheckAccept returns an error unless a value of Options.Accept could name an invariant.
func CheckAccept(name string) error {
	first, _, _ := strings.Cut(name, ":")
	if slices.Contains(kinds, kind(first)) {
		return nil
	}
	return fmt.Errorf("--accept %q names no change: give a name from the plan, such as data:shop_db, or one of the kinds %v", name, kinds)
}

// findInvariants lists what holds for the services that have yet to move, and what the move makes of it.
func (p *planner) findInvariants() {
	if len(p.out.Steps) == 0 {
		return
	}
	p.comparePaths()
	p.compareReach()
	p.compareEncryption()
	p.comparePortFilters()
	p.comparePolicies()
	if p.InPlace { // which changes no name, and checks its containers with their networks
		p.compareHomes()
		p.compareJobs()
		return
	}
	p.compareData()
	p.compareNames()
	p.compareJobs()
	p.compareStarts()
}

// keeps records an invariant that the move keeps.
func (p *planner) keeps(k kind, subject, holds string) {
	p.out.Invariants = append(p.out.Invariants, Invariant{Name: string(k) + ":" + subject, Holds: holds})
}

// changes records an invariant that the move does not keep, or about which nothing is known. That is a refusal unless it is accepted.
func (p *planner) changes(k kind, subject, holds, change, fix string) {
	x := Invariant{Name: string(k) + ":" + subject, Holds: holds, Change: change, Fix: fix}
	x.Accepted = p.accepts(k, subject)
	p.out.Invariants = append(p.out.Invariants, x)
	if x.Accepted {
		p.warn("You have accepted %s: %s, but %s.", x.Name, holds, change)
		return
	}
	p.refuse("%s, but %s: %s, or pass --accept %s", holds, change, fix, x.Name)
}

func (o *Options) accepts(k kind, subject string) bool {
	return slices.Contains(o.Accept, string(k)) || slices.Contains(o.Accept, string(k)+":"+subject)
}

func namesOf(services []*service) string {
	var names []string
	for _, s := range services {
		names = append(names, s.Spec.Name)
	}
	return strings.Join(names, ", ")
}

package netpolicy

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/doctor/verdict"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// Check is the name of the step of `overlayctl explain`.
const Check = "policy"

// Runtime says how people write a world's policies.
type Runtime bool

// The values of Runtime.
const (
	Bridged    Runtime = false
	Kubernetes Runtime = true
)

// All is the word for a selector without conditions.
func (r Runtime) All() string {
	if r == Kubernetes {
		return "all pods"
	}
	return policyfile.Containers
}

// Title names a policy.
func (r Runtime) Title(p *policy.Policy) string {
	switch {
	case r == Kubernetes:
		return "NetworkPolicy " + p.Group + "/" + p.Name
	case p.Selector.ID != "":
		return "label " + policyfile.IngressLabel
	}
	return "policy " + p.Name
}

// Titles names the first few of some policies.
func (r Runtime) Titles(all []*policy.Policy) (titles []string) {
	const most = 5
	for _, p := range all[:min(len(all), most)] {
		titles = append(titles, r.Title(p))
	}
	if len(all) > most {
		titles = append(titles, fmt.Sprintf("%d more", len(all)-most))
	}
	return titles
}

// Step explains the decision of a local subject's policies. It returns nil if none isolates it. s may be nil.
func (r Runtime) Step(w *policy.World, s *policy.Subject, d policy.Direction, p policy.Packet) *overlaydv1.Step {
	v := w.Decide(s, d, p)
	switch {
	case s == nil || !s.Local:
		return nil
	case v.Allowing != nil:
		return verdict.Passes(Check, fmt.Sprintf("the %v of %s is allowed", d, s.Name), "by "+r.Title(v.Allowing))
	case v.Denied && s.Closed[d]:
		return verdict.Drops(Check, fmt.Sprintf("overlayd drops it as policy_%v", d), "Docker has not told overlayd yet what "+s.Name+" is, so it is closed", "see `overlayctl doctor` on its host")
	case !v.Denied && !v.Audited:
		return nil
	}
	peer := w.At(p.Peer(d))
	who := p.Peer(d).String()
	if peer != nil && !peer.Host {
		who = peer.Name
	}
	why := fmt.Sprintf("the %v of %s is isolated by %s, and no rule allows %v %s %s", d, s.Name, strings.Join(r.Titles(v.Isolating), ", "), p.Destination(), peersKey(d), who)
	remedy := r.allow(v.Isolating[0], peer, d, p)
	if v.Audited {
		return verdict.Warns(Check, "it passes only because of the audit mode", why, remedy)
	}
	return verdict.Drops(Check, fmt.Sprintf("overlayd drops it as policy_%v", d), why, remedy)
}

func peersKey(d policy.Direction) string {
	return [...]string{policy.Ingress: "from", policy.Egress: "to"}[d]
}

// allow returns the smallest rule that allows a packet. peer may be nil.
func (r Runtime) allow(to *policy.Policy, peer *policy.Subject, d policy.Direction, p policy.Packet) string {
	if r == Kubernetes {
		return fmt.Sprintf("add to the %v of %s: %s", d, r.Title(to), podRule(to.Group, peer, d, p))
	}
	who, port := netip.PrefixFrom(p.Peer(d), p.Peer(d).BitLen()).String(), p.Destination().String()
	switch {
	case peer == nil:
	case peer.Host:
		who = "hosts"
	case shortestName(peer) != "":
		who = shortestName(peer)
	}
	if to.Selector.ID != "" {
		return fmt.Sprintf("add %s:%s to the %s of %s, and create the container again", who, port, r.Title(to), to.Name)
	}
	return fmt.Sprintf("add to the %v of %s, and run `overlayctl policy apply`: {%s: [%q], ports: [%s]}", d, r.Title(to), peersKey(d), who, port)
}

// shortestName is usually that of the service.
func shortestName(s *policy.Subject) (name string) {
	for _, n := range s.Names {
		if n != "" && (name == "" || len(n) < len(name)) {
			name = n
		}
	}
	return name
}

// podRule returns a rule of a NetworkPolicy in the flow style of YAML.
func podRule(namespace string, peer *policy.Subject, d policy.Direction, p policy.Packet) string {
	item := fmt.Sprintf("ipBlock: {cidr: %q}", netip.PrefixFrom(p.Peer(d), p.Peer(d).BitLen()))
	if peer != nil {
		item = "podSelector: {}"
		for _, key := range []string{"k8s-app", "run", "name", "app", "app.kubernetes.io/name"} {
			if value, has := peer.Labels[key]; has {
				item = fmt.Sprintf("podSelector: {matchLabels: {%s: %q}}", key, value)
			}
		}
		if texts := LabelTexts(peer.Labels, nil); item == "podSelector: {}" && len(texts) > 0 {
			key, value, _ := strings.Cut(texts[0], "=")
			item = fmt.Sprintf("podSelector: {matchLabels: {%q: %q}}", key, value)
		}
		if peer.Group != namespace {
			item = fmt.Sprintf("namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %q}}, %s", peer.Group, item)
		}
	}
	rule := fmt.Sprintf("%s: [{%s}]", peersKey(d), item)
	if p.Protocol.HasPorts() { // only a rule without ports allows other protocols
		rule += fmt.Sprintf(", ports: [{protocol: %s, port: %d}]", strings.ToUpper(p.Protocol.String()), p.Port)
	}
	return "{" + rule + "}"
}

package policy

import (
	"fmt"
	"strconv"
	"strings"
)

func (d Direction) String() string { return [...]string{Ingress: "ingress", Egress: "egress"}[d] }

func (p Protocol) String() string {
	if name, ok := map[Protocol]string{ICMP: "icmp", ICMPv6: "icmp", TCP: "tcp", UDP: "udp", SCTP: "sctp"}[p]; ok {
		return name
	}
	return "protocol " + strconv.Itoa(int(p))
}

// String returns a form such as 5432/tcp, 8000-8010/udp, http/tcp or icmp.
func (p Port) String() string {
	switch {
	case p.Name != "":
		return p.Name + "/" + p.Protocol.String()
	case p.First == 0:
		return p.Protocol.String()
	case p.First == p.Last:
		return fmt.Sprintf("%d/%v", p.First, p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%v", p.First, p.Last, p.Protocol)
}

// Destination returns the port and the protocol of a connection.
func (conn Connection) Destination() Port {
	if !conn.Protocol.HasPorts() {
		return Port{Protocol: conn.Protocol}
	}
	return Port{Protocol: conn.Protocol, First: conn.Port, Last: conn.Port}
}

// String uses the syntax of `kubectl --selector`.
func (r Requirement) String() string {
	switch {
	case len(r.Values) == 0 && r.Not:
		return "!" + r.Key
	case len(r.Values) == 0:
		return r.Key
	case len(r.Values) == 1 && r.Not:
		return r.Key + "!=" + r.Values[0]
	case len(r.Values) == 1:
		return r.Key + "=" + r.Values[0]
	case r.Not:
		return r.Key + " notin (" + strings.Join(r.Values, ",") + ")"
	}
	return r.Key + " in (" + strings.Join(r.Values, ",") + ")"
}

// Text describes a selector. all is the word for one without conditions.
func (s *Selector) Text(all string) string {
	switch {
	case s.Hosts:
		return "hosts"
	case s.ID != "":
		return "itself"
	case s.Name == "" && len(s.Labels) == 0:
		return all
	}
	return strings.TrimSpace(s.Name + " " + join(s.Labels, " ", Requirement.String))
}

// Text describes a peer, as Selector.Text does.
func (p *Peer) Text(all string) string {
	switch {
	case len(p.Except) > 0:
		return fmt.Sprintf("%v except %s", p.Block, strings.Trim(fmt.Sprint(p.Except), "[]"))
	case p.Block.IsValid():
		return p.Block.String()
	case p.Groups != nil:
		return p.Subjects.Text(all) + " in namespaces " + p.Groups.Text("of any name")
	}
	return p.Subjects.Text(all)
}

// Text describes a rule, as in "api, tier=admin: 5432/tcp".
func (r *Rule) Text(all string) string {
	peers := join(r.Peers, ", ", func(p Peer) string { return p.Text(all) })
	if peers == "" {
		peers = "anywhere"
	}
	if len(r.Ports) == 0 {
		return peers
	}
	return peers + ": " + join(r.Ports, ", ", Port.String)
}

func join[T any](all []T, separator string, text func(T) string) string {
	texts := make([]string, len(all))
	for i, x := range all {
		texts[i] = text(x)
	}
	return strings.Join(texts, separator)
}

package filter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	maxText  = 4096 // bytes
	maxTerms = 64
	maxDepth = 32
)

// word matches one token: an operator, a parenthesis, or a run of other non-space characters.
var word = regexp.MustCompile(`&&|\|\||[()!]|[^\s()!&|]+|\S`)

// parser parses the tokens of one filter.
type parser struct {
	rest  []string
	last  qualifiers // inherited by a value without qualifiers
	depth int
	terms int
}

// qualifiers say what a value means.
type qualifiers struct {
	protocol string // "" = any
	way      direction
	kind     string // host, net, port, portrange or proto; "" = omitted
}

func parse(text string) (term, error) {
	if len(text) > maxText {
		return nil, fmt.Errorf("the filter has %d bytes: write one of at most %d", len(text), maxText)
	}
	p := &parser{rest: word.FindAllString(text, -1)}
	if len(p.rest) == 0 {
		return nil, nil
	}
	t, err := p.expression()
	if err == nil && len(p.rest) > 0 {
		err = fmt.Errorf("%s: put and, or or not before it", p.show())
	}
	return t, err
}

// next consumes the next token and returns it in lower case, or "" at the end.
func (p *parser) next() string {
	w := p.peek()
	if len(p.rest) > 0 {
		p.rest = p.rest[1:]
	}
	return w
}

func (p *parser) peek() string {
	if len(p.rest) == 0 {
		return ""
	}
	return strings.ToLower(p.rest[0])
}

// show formats the next token for an error message.
func (p *parser) show() string {
	const most = 40
	if len(p.rest) == 0 {
		return "the end of the filter"
	}
	w := p.rest[0]
	if len(w) > most {
		w = w[:most] + "..."
	}
	return strconv.QuoteToASCII(w)
}

// take consumes the next token if it is one of words.
func (p *parser) take(words ...string) bool {
	if !slices.Contains(words, p.peek()) {
		return false
	}
	p.next()
	return true
}

func (p *parser) expression() (term, error) {
	t, err := p.unary()
	for err == nil {
		var b term
		switch {
		case p.take("and", "&&"):
			b, err = p.unary()
			t = both{t, b}
		case p.take("or", "||"):
			b, err = p.unary()
			t = either{t, b}
		default:
			return t, nil
		}
	}
	return nil, err
}

func (p *parser) unary() (term, error) {
	p.depth++
	if p.depth > maxDepth {
		return nil, fmt.Errorf("more than %d nested parentheses or negations: simplify the filter", maxDepth)
	}
	defer func() { p.depth-- }()
	switch {
	case p.take("not", "!"):
		t, err := p.unary()
		return not{t}, err
	case p.take("("):
		t, err := p.expression()
		if err == nil && !p.take(")") {
			err = fmt.Errorf("%s: a closing parenthesis is missing before it", p.show())
		}
		return t, err
	}
	p.terms++
	if p.terms > maxTerms {
		return nil, fmt.Errorf("more than %d terms: leave out some, or write net instead of many hosts", maxTerms)
	}
	return p.primitive()
}

// primitive parses a standalone keyword, or a value with its qualifiers.
func (p *parser) primitive() (term, error) {
	var q qualifiers
	begin := p.peek()
	if slices.Contains([]string{"ip", "ip6", "arp", "tcp", "udp", "sctp", "ether"}, begin) {
		q.protocol = p.next()
	}
	way, explicit := p.way()
	q.way = way
	if slices.Contains([]string{"host", "net", "port", "portrange", "proto"}, p.peek()) {
		q.kind = p.next()
		explicit = true
	}
	if !explicit {
		if q.protocol == "" {
			if t := keyword(begin); t != nil {
				p.next()
				return t, nil
			}
			if !isValue(begin) {
				return nil, fmt.Errorf("%s: use host, net, port, portrange, proto, tcp, udp, icmp, icmp6, arp, ip, ip6, and, or, not",
					p.show())
			}
			q = p.last
		} else if q.protocol == "ether" && (p.peek() == "broadcast" || p.peek() == "multicast") {
			return keyword(p.next()), nil
		} else if t := keyword(q.protocol); t != nil && !isValue(p.peek()) {
			return t, nil
		}
	}
	q.kind = cmp.Or(q.kind, "host")
	p.last = q
	if len(p.rest) == 0 {
		return nil, fmt.Errorf("a value is missing after %s", q.kind)
	}
	shown := p.show()
	t, err := q.term(p.next())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", shown, err)
	}
	return t, nil
}

// way reads src, dst, "src or dst" or "src and dst".
func (p *parser) way() (direction, bool) {
	switch {
	case p.take("dst"):
		return to, true
	case !p.take("src"):
		return eitherWay, false
	}
	if len(p.rest) > 1 && strings.EqualFold(p.rest[1], "dst") {
		switch {
		case p.take("or", "||"):
			p.next()
			return eitherWay, true
		case p.take("and", "&&"):
			p.next()
			return bothWays, true
		}
	}
	return from, true
}

// isValue reports whether w looks like an address or a number.
func isValue(w string) bool {
	return w != "" && (w[0] >= '0' && w[0] <= '9' || strings.Contains(w, ":"))
}

// term builds the term for a qualified value.
func (q qualifiers) term(value string) (term, error) {
	if q.protocol == "ether" {
		return q.macAddress(value)
	}
	switch q.kind {
	case "port", "portrange":
		return q.ports(value)
	case "proto":
		return q.number(value)
	}
	var p netip.Prefix
	if q.kind == "net" && strings.Contains(value, "/") {
		var err error
		p, err = netip.ParsePrefix(value)
		if err != nil {
			return nil, errors.New("not a network prefix: write it like 10.42.0.0/24")
		}
		if p != p.Masked() {
			return nil, fmt.Errorf("the prefix has host bits set: write %v", p.Masked())
		}
	} else if a, err := netip.ParseAddr(value); err == nil && a.Zone() == "" {
		p = netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen())
	} else {
		return nil, errors.New("not an IP address: names are not looked up; for a port, write port 80")
	}
	only := map[string]uint32{"ip": typeIPv4, "ip6": typeIPv6, "arp": typeARP}[q.protocol]
	if q.protocol != "" && (only == 0 || (only == typeIPv6) != p.Addr().Is6()) {
		return nil, fmt.Errorf("%s has no such address: write %s and %s %s", q.protocol, q.protocol, q.kind, value)
	}
	return address(q.way, only, p), nil
}

func (q qualifiers) macAddress(value string) (term, error) {
	m, err := net.ParseMAC(value)
	if err != nil || len(m) != 6 || q.kind != "host" {
		return nil, errors.New("not a MAC address: write it like ether host 02:42:0a:2a:00:02")
	}
	return q.way.fields(mac(atMACFrom, m), mac(atMACTo, m)), nil
}

func (q qualifiers) ports(value string) (term, error) {
	transports := []uint32{protoTCP, protoUDP, protoSCTP}
	if q.protocol != "" {
		one := map[string]uint32{"tcp": protoTCP, "udp": protoUDP, "sctp": protoSCTP}[q.protocol]
		if one == 0 {
			return nil, fmt.Errorf("%s has no ports: write tcp %s, udp %s or just %s", q.protocol, q.kind, q.kind, q.kind)
		}
		transports = []uint32{one}
	}
	low, high, isRange := strings.Cut(value, "-")
	if q.kind == "port" {
		low, high, isRange = value, value, true
	}
	first, err1 := portOf(low)
	last, err2 := portOf(high)
	if !isRange || err1 != nil || err2 != nil || first > last {
		if q.kind == "portrange" {
			return nil, errors.New("not a port range: write it like portrange 8000-8080")
		}
		return nil, errors.New("not a port: write a number from 0 to 65535, or a name from /etc/services")
	}
	return ports(q.way, transports, first, last), nil
}

func portOf(s string) (uint32, error) {
	if s == "" {
		return 0, errors.New("the port is empty")
	}
	// LookupPort accepts numbers and names from /etc/services. It sends no query.
	n, err := net.DefaultResolver.LookupPort(context.Background(), "ip", s)
	return uint32(n), err
}

func (q qualifiers) number(value string) (term, error) {
	n, err := strconv.ParseUint(value, 10, 8)
	if err != nil || q.way != eitherWay {
		return nil, errors.New("not a protocol number: write it like proto 112")
	}
	switch q.protocol {
	case "":
		return proto(uint32(n)), nil
	case "ip":
		return proto4(uint32(n)), nil
	case "ip6":
		return proto6(uint32(n)), nil
	}
	return nil, fmt.Errorf("%s carries no IP protocols: write ip proto %d", q.protocol, n)
}

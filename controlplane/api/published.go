package api

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// maxPublished is how many ports may lead to one endpoint.
const maxPublished = 512

// PublishedPort is a port of a host that leads to one of an endpoint.
type PublishedPort struct {
	UDP     bool       // or else TCP
	Address netip.Addr // of the host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16     // of the host
	ToPort  uint16     // of the endpoint; 0 where only that of the host is meant
	SCTP    bool
	Ranged  bool
}

// ParsePublished reads [ADDRESS:]PORT:PORT[/tcp|/udp].
func ParsePublished(s string) (p PublishedPort, err error) {
	rest, err := p.protocol(s)
	if err != nil {
		return p, err
	}
	at := strings.LastIndexByte(rest, ':')
	if at < 0 {
		return p, fmt.Errorf("%s names one port; write that of the host and that of the endpoint, as in 8080:80", show(s))
	}
	if p.ToPort, err = parsePort(rest[at+1:]); err != nil {
		return p, fmt.Errorf("%s: %w", show(s), err)
	}
	return p, p.host(s, rest[:at])
}

// ParseHostPort reads [ADDRESS:]PORT[/tcp|/udp]. It takes what ParsePublished reads, too: that is what people see in lists.
func ParseHostPort(s string) (p PublishedPort, err error) {
	rest, err := p.protocol(s)
	if err != nil {
		return p, err
	}
	if err = p.host(s, rest); err != nil {
		if whole, werr := ParsePublished(s); werr == nil {
			return whole, nil
		}
	}
	return p, err
}

func (p *PublishedPort) protocol(s string) (rest string, err error) {
	rest, protocol, stated := strings.Cut(s, "/")
	if p.UDP = protocol == "udp"; stated && !p.UDP && protocol != "tcp" {
		return "", fmt.Errorf("%s: %s is no protocol that can be published; write /tcp or /udp, or nothing for TCP", show(s), show(protocol))
	}
	return rest, nil
}

// host reads [ADDRESS:]PORT, a part of s.
func (p *PublishedPort) host(s, text string) (err error) {
	at := strings.LastIndexByte(text, ':')
	if p.Port, err = parsePort(text[at+1:]); err != nil {
		return fmt.Errorf("%s: %w", show(s), err)
	}
	if at < 0 {
		return nil
	}
	address, bracketed := strings.CutPrefix(text[:at], "[")
	if bracketed {
		address, bracketed = strings.CutSuffix(address, "]")
	}
	a, err := netip.ParseAddr(address)
	if err != nil || a.Zone() != "" || a.Is4In6() || a.IsMulticast() || a.Is6() != bracketed {
		return fmt.Errorf("%s: %s is not an address of a host; write it as in 192.0.2.1:8080:80 or [2001:db8::1]:8080:80", show(s), show(text[:at]))
	}
	p.Address = a
	return nil
}

func parsePort(s string) (uint16, error) {
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil || n == 0 || s[0] == '0' || s[0] == '+' {
		return 0, fmt.Errorf("%s is not a port; choose one from 1 to 65535", show(s))
	}
	return uint16(n), nil
}

// String is the form that ParsePublished reads, or ParseHostPort if only the port of the host is meant.
func (p PublishedPort) String() string {
	text := strconv.Itoa(int(p.Port))
	if p.Address.IsValid() {
		text = netip.AddrPortFrom(p.Address, p.Port).String()
	}
	if p.ToPort != 0 {
		text += ":" + strconv.Itoa(int(p.ToPort))
	}
	if p.UDP {
		text += "/udp"
	}
	return text
}

// checkPorts puts a list of ports into their canonical form.
func checkPorts(field string, list []string, parse func(string) (PublishedPort, error)) error {
	if err := atMost(field, len(list), maxPublished); err != nil {
		return err
	}
	for i, s := range list {
		p, err := parse(s)
		if err != nil {
			return invalid(element(field, i), "%w", err)
		}
		list[i] = p.String()
		if err := notTwice(element(field, i), list[:i], list[i]); err != nil {
			return err
		}
	}
	return nil
}

package portspec

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// Max is how many ports one endpoint may publish. A range counts with each of its ports.
const Max = 32768

// Pair maps a published host port to an endpoint port.
type Pair struct {
	UDP     bool       // or else TCP, unless SCTP is set
	Address netip.Addr // host address; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16     // host port
	ToPort  uint16     // endpoint port; 0 if only the host port is given
	SCTP    bool
	Ranged  bool // it was published as part of a range
}

// Range is the ports from First to Last. The zero value is none.
type Range struct{ First, Last uint16 }

// Len returns the number of ports.
func (r Range) Len() int {
	if r.First == 0 {
		return 0
	}
	return int(r.Last) - int(r.First) + 1
}

// String returns PORT or FIRST-LAST, or "" for none.
func (r Range) String() string {
	switch r.Len() {
	case 0:
		return ""
	case 1:
		return strconv.Itoa(int(r.First))
	}
	return fmt.Sprintf("%d-%d", r.First, r.Last)
}

// Spec is one value of --publish or --unpublish.
type Spec struct {
	UDP, SCTP bool       // neither = TCP
	Address   netip.Addr // as in Pair
	Host      Range      // none = any free ports
	Endpoint  Range      // empty if only host ports are given
}

// Dynamic reports whether the daemon chooses the ports of the host.
func (p Spec) Dynamic() bool { return p.Endpoint.Len() > 0 && p.Host.Len() != p.Endpoint.Len() }

// Parse reads what `docker run -p` takes: [[ADDRESS:][PORTS]:]PORTS[/tcp|/udp|/sctp], or
// published=PORTS,target=PORTS,protocol=PROTOCOL.
func Parse(s string) (p Spec, err error) {
	err = p.parse(s)
	if err != nil {
		return p, fmt.Errorf("%s: %w", printable.Quote(s), err)
	}
	return p, nil
}

// ParseHost reads [ADDRESS:]PORTS[/PROTOCOL]. It also takes what Parse reads, if that names ports of the host:
// listings show this form.
func ParseHost(s string) (p Spec, err error) {
	if whole, err := Parse(s); err == nil && whole.Host.Len() > 0 {
		return whole, nil
	}
	rest, err := p.cutProtocol(s)
	if err == nil {
		err = p.parseHost(rest)
	}
	if err == nil && p.Host.Len() == 0 {
		err = fmt.Errorf("it names no port of the host; write it as in 8080 or 192.0.2.1:8080")
	}
	if err != nil {
		return p, fmt.Errorf("%s: %w", printable.Quote(s), err)
	}
	return p, nil
}

func (p *Spec) parse(s string) (err error) {
	if strings.Contains(s, "=") {
		s, err = shortForm(s)
		if err != nil {
			return err
		}
	}
	rest, err := p.cutProtocol(s)
	if err != nil {
		return err
	}
	host, endpoint := cutLast(rest)
	p.Endpoint, err = parsePorts(endpoint)
	if err != nil {
		return err
	}
	if err := p.parseHost(host); err != nil {
		return err
	}
	if h, e := p.Host.Len(), p.Endpoint.Len(); h > 0 && e > 1 && h != e {
		return fmt.Errorf("the range of the host has %d ports and that of the endpoint %d; "+
			"make them equally long, as in 8000-8010:9000-9010", h, e)
	}
	return nil
}

// shortForm rewrites published=8080,target=80,protocol=udp as 8080:80/udp.
func shortForm(s string) (string, error) {
	values := map[string]string{}
	for field := range strings.SplitSeq(s, ",") {
		key, value, _ := strings.Cut(field, "=")
		if key != "published" && key != "target" && key != "protocol" && field != "mode=host" {
			return "", fmt.Errorf("%s is not supported; write it as in published=8080,target=80,protocol=tcp", printable.Quote(field))
		}
		values[key] = value
	}
	return values["published"] + ":" + values["target"] + "/" + values["protocol"], nil
}

// cutLast splits s at its last colon. Without one, all of s is after.
func cutLast(s string) (before, after string) {
	at := strings.LastIndexByte(s, ':')
	return s[:max(at, 0)], s[at+1:]
}

func (p *Spec) cutProtocol(s string) (rest string, err error) {
	rest, protocol, _ := strings.Cut(s, "/")
	switch strings.ToLower(protocol) {
	case "", "tcp":
	case "udp":
		p.UDP = true
	case "sctp":
		p.SCTP = true
	default:
		return "", fmt.Errorf("%s is no protocol that can be published; write /tcp, /udp or /sctp, or nothing for TCP",
			printable.Quote(protocol))
	}
	return rest, nil
}

// parseHost reads [ADDRESS:][PORTS]. Port 0 means any, as it does for a socket.
func (p *Spec) parseHost(s string) (err error) {
	address, ports := cutLast(s)
	if strings.Trim(ports, "0") != "" {
		p.Host, err = parsePorts(ports)
		if err != nil {
			return err
		}
	}
	if address == "" {
		return nil
	}
	text := address
	if strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]") {
		text = text[1 : len(text)-1]
	}
	a, err := netip.ParseAddr(text)
	p.Address = a.Unmap()
	if err != nil || a.Zone() != "" || p.Address.IsMulticast() {
		return fmt.Errorf("%s is not an address of a host; write it as in 192.0.2.1:8080:80 or [2001:db8::1]:8080:80",
			printable.Quote(address))
	}
	return nil
}

func parsePorts(s string) (Range, error) {
	first, last, ranged := strings.Cut(s, "-")
	if !ranged {
		last = first
	}
	a, errA := strconv.ParseUint(first, 10, 16)
	b, errB := strconv.ParseUint(last, 10, 16)
	switch {
	case cmp.Or(errA, errB) != nil || a == 0:
		return Range{}, fmt.Errorf("%s is not a port; choose one from 1 to 65535, or a range such as 8000-8010", printable.Quote(s))
	case b < a:
		return Range{}, fmt.Errorf("the range %s ends before it starts; write the lower port first", printable.Quote(s))
	}
	return Range{uint16(a), uint16(b)}, nil
}

// String is the canonical form of what Parse or ParseHost has read.
func (p Spec) String() string {
	text := p.Host.String()
	switch {
	case p.Address.Is4():
		text = p.Address.String() + ":" + text
	case p.Address.Is6():
		text = "[" + p.Address.String() + "]:" + text
	}
	if text != "" && p.Endpoint.Len() > 0 {
		text += ":"
	}
	text += p.Endpoint.String()
	switch {
	case p.SCTP:
		text += "/sctp"
	case p.UDP:
		text += "/udp"
	}
	return text
}

func (p Pair) spec() Spec {
	return Spec{UDP: p.UDP, SCTP: p.SCTP, Address: p.Address, Host: Range{p.Port, p.Port}, Endpoint: Range{p.ToPort, p.ToPort}}
}

// String is the form that Parse reads, or ParseHost if only the port of the host is meant.
func (p Pair) String() string { return p.spec().String() }

// listedSingly is how many ports Format lists individually. It is the request limit of daemons that lack ranges.
const listedSingly = 512

// Format lists ports in the form that Parse reads. Consecutive ports become a range if they were published as one, or
// if the list is long.
func Format(ports []Pair) (out []string) {
	var specs []Spec
	growing := map[Spec]int{} // index in specs, by the port that would extend that range
	for _, p := range ports {
		ranged := p.Ranged || len(ports) > listedSingly
		at, extends := growing[p.spec()]
		delete(growing, p.spec())
		if extends && ranged {
			specs[at].Host.Last, specs[at].Endpoint.Last = p.Port, p.ToPort
		} else {
			at, specs = len(specs), append(specs, p.spec())
		}
		p.Port, p.ToPort = p.Port+1, p.ToPort+1
		if ranged {
			growing[p.spec()] = at
		}
	}
	for _, s := range specs {
		out = append(out, s.String())
	}
	return out
}

package vtep

import (
	"fmt"
	"net/netip"
)

// Published is a port of this host that leads to a container.
type Published struct {
	UDP     bool       `json:"udp,omitempty"`    // or else TCP
	Address netip.Addr `json:"address,omitzero"` // of this host; 0.0.0.0 and :: = all of that family; invalid = all of both
	Port    uint16     `json:"port"`             // of this host
	ToPort  uint16     `json:"to_port"`          // of the container
}

func (p Published) everywhere() bool { return !p.Address.IsValid() }

// collides reports whether one packet could be for both.
func (p Published) collides(q Published) bool {
	a, b := p.Address, q.Address
	return p.UDP == q.UDP && p.Port == q.Port &&
		(a == b || p.everywhere() || q.everywhere() || a.Is4() == b.Is4() && (a.IsUnspecified() || b.IsUnspecified()))
}

// contradicts reports whether one endpoint cannot have both. 8080:80 and [::]:8080:80 overlap, but agree.
func (p Published) contradicts(q Published) bool {
	return p.collides(q) && (p.ToPort != q.ToPort || p.Address == q.Address)
}

// String returns the port of the host, such as 192.0.2.1:8080/tcp.
func (p Published) String() string {
	text, protocol := fmt.Sprint(p.Port), "tcp"
	if !p.everywhere() {
		text = netip.AddrPortFrom(p.Address, p.Port).String()
	}
	if p.UDP {
		protocol = "udp"
	}
	return text + "/" + protocol
}

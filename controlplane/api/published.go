package api

import (
	"fmt"

	"github.com/overlayd/overlayd/internal/text/portspec"
)

// PublishedPort maps a host port to an endpoint port.
type PublishedPort = portspec.Pair

// ParsePublished reads one pair of ports: [ADDRESS:]PORT:PORT[/PROTOCOL].
func ParsePublished(s string) (PublishedPort, error) { return onePort(s, portspec.Parse) }

func onePort(s string, parse func(string) (portspec.Spec, error)) (PublishedPort, error) {
	p, err := parse(s)
	switch {
	case err != nil:
		return PublishedPort{}, err
	case p.Host.Len() != 1:
		return PublishedPort{}, fmt.Errorf("%s is not one port of the host and one of the endpoint; write it as in 8080:80", show(s))
	}
	return PublishedPort{UDP: p.UDP, SCTP: p.SCTP, Address: p.Address, Port: p.Host.First, ToPort: p.Endpoint.First}, nil
}

// checkPorts validates a list of ports and canonicalizes it in place.
func checkPorts(field string, list []string, parse func(string) (portspec.Spec, error)) error {
	if err := atMost(field, len(list), portspec.Max); err != nil {
		return err
	}
	seen, count := map[portspec.Spec]bool{}, 0
	for i, s := range list {
		p, err := parse(s)
		if err != nil {
			return invalid(element(field, i), "%w", err)
		}
		list[i] = p.String()
		if seen[p] && !p.Dynamic() {
			return invalid(element(field, i), "%s is listed twice; give it once", p)
		}
		seen[p], count = true, count+p.Endpoint.Len()
	}
	if count > portspec.Max {
		return invalid(field, "%d ports are too many; an endpoint may publish at most %d", count, portspec.Max)
	}
	return nil
}

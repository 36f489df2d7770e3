package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/portspec"
)

const (
	publishHelp   = "host and endpoint `ports` to publish, as in docker run -p: [[ADDRESS:][PORTS]:]PORTS[/udp]"
	unpublishHelp = "published `ports` of this host to remove: [ADDRESS:]PORTS[/udp]"
)

// portsFlag is a comma-separated list that treats the long syntax, published=8080,target=80, as one element.
type portsFlag struct{ pflag.Value }

func addPortsFlag(flags *pflag.FlagSet, list *[]string, name, help string) {
	flags.StringSliceVar(list, name, nil, help)
	f := flags.Lookup(name)
	f.Value, f.DefValue = portsFlag{f.Value}, ""
}

func (f portsFlag) Set(s string) error {
	if strings.Contains(s, "=") {
		s = `"` + strings.ReplaceAll(s, `"`, `""`) + `"` // one field of CSV
	}
	return f.Value.Set(s)
}

// chosenPorts returns a line with the published ports of an endpoint if the daemon has chosen one of them, or else "".
func chosenPorts(specs []string, e *overlaydv1.Endpoint) string {
	dynamic := func(text string) bool {
		p, err := portspec.Parse(text)
		return err == nil && p.Dynamic()
	}
	if !slices.ContainsFunc(specs, dynamic) || len(e.GetPublished()) == 0 {
		return ""
	}
	return "\nPublished ports: " + strings.Join(e.GetPublished(), ", ") + "."
}

// portWarnings names the requested ports that cannot reach the endpoint.
func portWarnings(specs []string, e *overlaydv1.Endpoint) (warnings []string) {
	for _, text := range specs {
		p, err := portspec.Parse(text)
		sameFamily := func(ip string) bool { return strings.Contains(ip, ":") == p.Address.Is6() }
		switch {
		case err != nil || !p.Address.IsValid():
		case !slices.ContainsFunc(e.GetIps(), sameFamily):
			warnings = append(warnings,
				fmt.Sprintf("%v is not reachable, because the endpoint has no address of that family: leave the address out", p))
		case p.Address == netip.IPv6Loopback():
			warnings = append(warnings, fmt.Sprintf("%v is not reachable, because the kernel routes nothing from ::1: use 127.0.0.1", p))
		}
	}
	return warnings
}

// warn prints warnings to stderr.
func (a *app) warn(warnings []string) error {
	for _, w := range warnings {
		if _, err := fmt.Fprintln(a.stderr, "warning: "+w); err != nil {
			return err
		}
	}
	return nil
}

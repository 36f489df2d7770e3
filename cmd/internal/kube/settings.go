package kube

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/convert"
)

// settings are the variables of the manifest that all nodes must agree on.
type settings struct {
	Subnets   string `json:"subnets,omitempty"` // with commas, IPv4 first
	Encrypted bool   `json:"encrypted,omitempty"`
}

func readSettings(getenv func(string) string) (s settings, err error) {
	const encrypt, subnets = "OVERLAYD_ENCRYPT", "OVERLAYD_SUBNETS"
	if s.Encrypted, err = strconv.ParseBool(cmp.Or(strings.TrimSpace(getenv(encrypt)), "false")); err != nil {
		return s, fmt.Errorf("%s is %.40q: set it to true or false in the DaemonSet", encrypt, getenv(encrypt))
	}
	if s.Subnets, err = parseSubnets(getenv(subnets)); err != nil {
		return s, fmt.Errorf("%s: %w: set it in the DaemonSet as in 10.244.0.0/16,fd00:244::/56", subnets, err)
	}
	return s, nil
}

// parseSubnets returns a list in the form of settings.Subnets.
func parseSubnets(list string) (string, error) {
	var all []netip.Prefix
	for text := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		p, err := netip.ParsePrefix(text)
		if err != nil || p.Addr().Is4In6() || !p.Masked().Addr().IsGlobalUnicast() {
			return "", fmt.Errorf("%.60q is not a valid subnet for pods", text)
		}
		if slices.ContainsFunc(all, func(o netip.Prefix) bool { return o.Addr().Is4() == p.Addr().Is4() }) {
			return "", fmt.Errorf("%v is the second subnet of its family", p)
		}
		all = append(all, p.Masked())
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return strings.Join(convert.Texts(all), ","), nil
}

func (s settings) prefixes() []netip.Prefix { return convert.Prefixes(strings.Split(s.Subnets, ",")) }

// over returns s with the subnets of an existing network, unless s has its own.
func (s settings) over(existing settings) settings {
	s.Subnets = cmp.Or(s.Subnets, existing.Subnets)
	return s
}

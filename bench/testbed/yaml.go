package testbed

import (
	"errors"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/yamlfile"
)

// decoder reads scenarios.
var decoder = yamlfile.Decoder{
	Scalar: func(dst any) func(string) error {
		a, ok := dst.(*Address)
		if !ok {
			return nil
		}
		return func(s string) (err error) {
			if s != "" {
				a.Addr, err = yamlfile.ParseAddr(s)
			}
			return err
		}
	},
}

// Parse decodes a scenario strictly, fills in the defaults and checks it. An error names the line.
func Parse(text []byte) (Scenario, error) {
	var sc Scenario
	lines, err := decoder.Decode(text, &sc)
	if err != nil {
		return Scenario{}, err
	}
	if lines.Empty() {
		return Scenario{}, errors.New("the file is empty")
	}
	if err := sc.complete(); err != nil {
		line, _ := lines.Find(pathOf(err))
		return Scenario{}, &yamlfile.Error{Line: line, Err: err}
	}
	return sc, nil
}

// leadingKey matches the start of the errors of Scenario.complete, such as "hosts[0] (h1): " or "mtu: ".
var leadingKey = lazyregexp.MustCompile(`^([a-z_.]+(?:\[\d+\])?)(?: \(.*?\))?:? `)

// pathOf returns the path of the key that an error of Scenario.complete begins with. Words of the message may follow the path: they
// are not in the file, so Lines.Find ignores them.
func pathOf(err error) string {
	var steps []string
	text := err.Error()
	for m := leadingKey.FindStringSubmatch(text); m != nil; m = leadingKey.FindStringSubmatch(text) {
		steps, text = append(steps, m[1]), text[len(m[0]):]
	}
	return strings.Join(steps, ".")
}

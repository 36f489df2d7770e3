//go:build e2e

package manual

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// outcome is what a reader has seen.
type outcome struct {
	transcript    string
	complaints    string // the output of the commands that have failed or warned
	commandFailed bool   // and doctor has not been asked since
	failure       error  // the first, of a command or of the traffic
}

var warning = regexp.MustCompile(`(?i)\bwarning\b`)

// record notes a step of the guide.
func (o *outcome) record(command, output string, err error) {
	o.note(command, output, err != nil)
	if err != nil {
		o.commandFailed, o.failure = true, fmt.Errorf("%s: %w", command, err)
	}
}

func (o *outcome) note(command, output string, failed bool) {
	o.transcript += command + "\n" + output
	if failed || warning.MatchString(output) {
		o.complaints += strings.Join(strings.Fields(output), " ") + "\n"
	}
}

// obstacles are the traits with which a guide may fail, each with the words that name it. It has to work with all other traits.
var obstacles = []struct {
	name    string
	present func(traits) bool
	words   string
}{
	{"closed ports", func(h traits) bool { return h.PortsClosed }, `(firewall|open).*(4789|7789|7790)|(4789|7789|7790).*(firewall|open)`},
	{"a route to the guide's subnet", routesPrivateRange,
		`10\.\S+ overlaps with (the route|a route of this host,) 10\.|no subnet in 10\.0\.0\.0/8 is free|Pool overlaps with other one`},
	{"a port in use", func(h traits) bool { return h.TakesPort }, `8080.* (is taken|in use)`},
}

func routesPrivateRange(h traits) bool {
	return strings.HasPrefix(h.VPN, "10.") || strings.HasPrefix(h.ProjectSubnet, "10.")
}

const talking = "the containers talk"

// judge is the oracle: in the end the containers talk, or a command has failed or warned, and named the cause.
func judge(tr trial, o outcome) (verdict string, ok bool) {
	if o.failure == nil {
		return talking, true
	}
	for _, obstacle := range obstacles {
		if tr.any(obstacle.present) && regexp.MustCompile(obstacle.words).MatchString(o.complaints) {
			return "a command has named the cause: " + obstacle.name, true
		}
	}
	return "no command has named the cause", false
}

func TestJudge(t *testing.T) {
	const named = "overlayctl: 192.0.2.1:7789 does not answer: open that port in its firewall"
	closed, lost := traits{Firewall: "ufw", PortsClosed: true}, errors.New("lost")
	for name, c := range map[string]struct {
		manager traits
		output  string
		exit    error
		traffic error
		ok      bool
	}{
		"all is well":                      {closed, "", nil, nil, true},
		"a failure names the obstacle":     {closed, named, lost, nil, true},
		"a warning names the obstacle":     {closed, "warning: open UDP port 4789", nil, lost, true},
		"a failure names something else":   {closed, "overlayctl: timeout", lost, nil, false},
		"the host lacks that obstacle":     {traits{Firewall: "ufw"}, named, lost, nil, false},
		"a success mentions it in passing": {closed, "Now open the ports 7789 and 4789.", nil, lost, false},
	} {
		var o outcome
		o.record("overlayctl join", c.output, c.exit)
		o.failure = errors.Join(o.failure, c.traffic)
		if verdict, ok := judge(trial{guide: "tutorial", hosts: []traits{c.manager, {}}}, o); ok != c.ok {
			t.Errorf("%s: %s", name, verdict)
		}
	}
}

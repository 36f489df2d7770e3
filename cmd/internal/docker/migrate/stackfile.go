package migrate

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/marks"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// StackChange is what a stack's file needs, so that `docker stack deploy` keeps the services as the migration leaves them.
type StackChange struct {
	Stack string `json:"stack"`
	// YAML has whole entries for networks, and single labels for services. Comments name the arguments to change.
	YAML string `json:"yaml"`
}

func (p *planner) stackChanges() []StackChange {
	stacks, out := map[string][]*service{}, []StackChange{}
	for _, s := range p.affected {
		if stack := s.Spec.stack(); stack != "" {
			stacks[stack] = append(stacks[stack], s)
		}
	}
	for _, stack := range slices.Sorted(maps.Keys(stacks)) {
		out = append(out, StackChange{stack, p.stackFileText(stack, stacks[stack])})
	}
	return out
}

// stackFileText returns the YAML that the file of a stack needs after the move. members are its affected services.
func (p *planner) stackFileText(stack string, members []*service) string {
	var networks, services, comments []string
	for _, m := range p.moves {
		if slices.ContainsFunc(members, func(s *service) bool { return s.Spec.on(m.from.ID) || s.Spec.on(m.to.ID) }) {
			networks = append(networks, p.networkEntry(stack, &m)...)
		}
	}
	for _, s := range members {
		key := strings.TrimPrefix(s.Spec.Name, stack+"_")
		services = append(services, section(scalar(key), section("deploy", mapping("labels", p.finalLabels(&s.Spec))))...)
		for _, x := range providerSettings(&s.Spec) {
			if name := p.finalName(x.network); name != "" {
				setting := strings.TrimRight(x.prefix, "= \t\r\n")
				comments = append(comments, fmt.Sprintf("# In the command or environment of %s: %s=%s", key, setting, name))
			}
		}
	}
	lines := slices.Concat(section("networks", networks), section("services", services), comments)
	return strings.Join(lines, "\n") + "\n"
}

// finalName returns the destination for either name of a move, or "".
func (p *planner) finalName(network string) string {
	for _, m := range p.moves {
		if network == m.from.Name || network == m.to.Name {
			return m.to.Name
		}
	}
	return ""
}

// finalLabels returns the labels that will name a destination.
func (p *planner) finalLabels(s *spec) map[string]string {
	d := s.document()
	for _, m := range p.moves {
		if s.on(m.from.ID) {
			p.pin(s, d, &m, m.to.Name)
		}
	}
	p.resume(s, d)
	labels, out := d.object("Labels"), map[string]string{}
	for key, value := range labels {
		network, _ := value.(string)
		if isNetworkLabel(key) && p.finalName(network) != "" && (labels[addedLabel] != key || p.needsPin(s)) {
			out[key] = p.finalName(network)
		}
	}
	return out
}

// networkEntry guesses the file's key for a network from its name. The Swarm does not store the key.
func (p *planner) networkEntry(stack string, m *move) []string {
	original := m.from.Name
	if p.Rollback {
		original = m.to.Name
	}
	n, lines := &m.to, []string{"name: " + scalar(m.to.Name)}
	if n.Labels[stackLabel] != stack {
		return section(scalar(original), append(lines, "external: true"))
	}
	lines = append(lines, "driver: "+scalar(n.Driver))
	if n.Internal {
		lines = append(lines, "internal: true")
	}
	if n.Attachable {
		lines = append(lines, "attachable: true")
	}
	labels := maps.Clone(n.Labels)
	delete(labels, stackLabel)
	if labels[marks.TwinOf]+marks.TwinSuffix == n.Name {
		delete(labels, marks.TwinOf)
	}
	lines = slices.Concat(lines, mapping("driver_opts", portableOptions(n)), mapping("labels", labels))
	if subnet := subnetOf(n); subnet != "" {
		lines = append(lines, "ipam: {config: [{subnet: "+subnet+"}]}")
	}
	return section(scalar(strings.TrimPrefix(original, stack+"_")), lines)
}

// section returns a YAML key with lines below it, or nothing without lines.
func section(key string, lines []string) (out []string) {
	for _, line := range lines {
		if out == nil {
			out = []string{key + ":"}
		}
		out = append(out, "  "+line)
	}
	return out
}

func mapping(key string, values map[string]string) []string {
	var lines []string
	for _, k := range slices.Sorted(maps.Keys(values)) {
		lines = append(lines, scalar(k)+": "+scalar(strings.ReplaceAll(values[k], "$", "$$"))) // Docker substitutes variables in values
	}
	return section(key, lines)
}

var (
	plainText = lazyregexp.MustCompile(`^[a-zA-Z]([\w.:-]*\w)?$`)
	keyword   = lazyregexp.MustCompile(`(?i)^(y|n|yes|no|on|off|true|false|null)$`)
)

// scalar quotes a string unless YAML reads it unchanged.
func scalar(text string) string {
	if plainText.MatchString(text) && !keyword.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}

package reconcile

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/policy/policyfile"
)

// The labels of a Swarm service that set the options of its published ports.
const (
	meshLabels         = "overlayd.mesh."
	ipv6Label          = meshLabels + "ipv6"
	clientAddressLabel = meshLabels + "client-address"
)

// setOptions sets the options of a service's record on the ingress network, which may be nil. A wrong label sets nothing.
func setOptions(mesh *statev1.Service, labels map[string]string) (problems error) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if strings.HasPrefix(key, policyfile.LabelPrefix) {
			problems = errors.Join(problems, fmt.Errorf("the label %.80q has no effect on a service: move it from `deploy: labels:` to `labels:`, or use --container-label", key))
		}
		if !strings.HasPrefix(key, meshLabels) {
			continue
		}
		var problem error
		switch on, err := strconv.ParseBool(labels[key]); {
		case key != ipv6Label && key != clientAddressLabel:
			problem = fmt.Errorf("the label %.80q is unknown: use %s or %s", key, ipv6Label, clientAddressLabel)
		case err != nil:
			problem = fmt.Errorf("the label %s has the value %.80q: set it to true or false", key, labels[key])
		case !on:
		case mesh == nil:
			problem = fmt.Errorf("the label %s has no effect: publish a TCP or UDP port in the mode ingress, and use a network of overlayd with service addresses", key)
		case key == ipv6Label:
			mesh.Ipv6 = true
		default:
			mesh.ClientAddress = true
		}
		problems = errors.Join(problems, problem)
	}
	return problems
}

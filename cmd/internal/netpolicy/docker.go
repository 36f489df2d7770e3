package netpolicy

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/coverage"
)

// DockerContainer is what the engine knows of a running container.
type DockerContainer struct {
	coverage.Container // without Subjects
	Sandbox            string
	// Identities has an entry for each of its endpoints, by ID. It is zero if the image's labels were not read.
	Identities map[string]endpoint.Identity
}

// StackLabel has the stack of a task. Its service is called STACK_NAME, and has NAME as an alias.
const StackLabel = "com.docker.stack.namespace"

// nameInStack returns the name that a task's service has in its stack file. It returns "" for any other container.
func nameInStack(c *statev1.Container, labels policy.Labels) string {
	if c.GetTask() == "" || len(c.Services) == 0 {
		return ""
	}
	short, inStack := strings.CutPrefix(c.Services[0], strings.ToLower(labels[StackLabel])+"_")
	if !inStack {
		return ""
	}
	return short
}

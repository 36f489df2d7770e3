package netpolicy

import (
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/internal/policy/coverage"
)

// DockerContainer is what the engine knows of a running container.
type DockerContainer struct {
	coverage.Container // without Subjects
	Sandbox            string
	// Identities has an entry for each of its endpoints, by ID. It is zero if the image's labels were not read.
	Identities map[string]endpoint.Identity
}

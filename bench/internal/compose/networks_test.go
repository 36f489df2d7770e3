//go:build e2e

package compose

import "fmt"

// The networks sections are all in which the Compose files of the two sides differ.
const (
	onBridge   = "driver: bridge"
	onOverlayd = "driver: overlayd, driver_opts: {overlayd.mode: bridge}"
)

// withNetwork completes the services of a Compose file. settings are those of the default network, in YAML's flow style.
func withNetwork(services, settings string) string {
	return fmt.Sprintf("%s\nnetworks:\n  default: {%s}\n", services, settings)
}

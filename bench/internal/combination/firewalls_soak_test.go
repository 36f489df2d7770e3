//go:build soak

package combination

import "testing"

// TestFirewalldWithZones has the uplink in a zone, so that the policy for egress can name it.
func TestFirewalldWithZones(t *testing.T) {
	followDoctor(t, firewalld(`echo '<zone><interface name="eth0"/></zone>' >/etc/firewalld/zones/external.xml`))
}

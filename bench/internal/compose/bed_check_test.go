//go:build e2e

package compose

import "testing"

// TestBed runs the smallest project over two hosts.
func TestBed(t *testing.T) {
	hosts := newBed(t).cluster(2, "nginx")
	first, second := hosts[0].in(t), hosts[1].in(t)
	p := first.newProject("shop", `
services:
  web: {image: nginx}
  client: {image: nginx}
networks:
  default: {driver: overlayd}
`)
	first.up(p, "web")
	second.awaitNetwork(p)
	second.up(p, "client")
	second.Until("docker exec %s timeout 2 wget -qO- http://%s", p.container("client"), first.containerAddress(p.container("web")))
}

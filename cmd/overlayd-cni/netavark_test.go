package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api"
)

// podmanNetwork returns Podman's network pod, which stands for a network of the cluster.
func (h *host) podmanNetwork(cluster string, keys ...string) string {
	return fmt.Sprintf(`{%s}`, strings.Join(append(keys, fmt.Sprintf(`"name":"pod","options":{"socket":%q,"network":%q}`, h.socket, cluster)), ","))
}

func TestNetavarkCommands(t *testing.T) {
	run(t, "", nil, "info").succeeds("info", `{"api_version":"1.0.0","version":%q}`, api.BuildVersion().Version)
	for _, args := range [][]string{{"help"}, {"setup"}, {"info", "more"}} {
		run(t, "", nil, args...).fails(fmt.Sprint(args), 0, "does not know the command")
	}
	run(t, "{", nil, "create").fails("create", 0, "read Podman's network definition")
	for _, command := range []string{"setup", "teardown"} {
		run(t, `{"container_id":7}`, nil, command, absent(t).netns).fails(command, 0, "read Podman's container description")
	}
}

func TestNetavarkCreate(t *testing.T) {
	h := newHost(t)
	run(t, h.podmanNetwork("red", `"id":"17","internal":true,"ipv6_enabled":true,"dns_enabled":true`), nil, "create").
		succeeds("create", "%s", h.podmanNetwork("red", `"id":"17","internal":true,"ipv6_enabled":true,"dns_enabled":false,"ipam_options":{"driver":"none"}`))
	for network, want := range map[string]string{
		h.podmanNetwork("green"):                                                   `no network "green"`,
		h.podmanNetwork("blue", `"internal":true`):                                 "overlayctl network update blue --internal",
		h.podmanNetwork("blue", `"ipv6_enabled":true`):                             "no IPv6 subnet",
		h.podmanNetwork("blue", `"subnets":[{}]`):                                  "leave out --subnet",
		h.podmanNetwork("blue", `"routes":[{}]`):                                   "leave out --route",
		h.podmanNetwork("blue", `"network_dns_servers":["192.0.2.53"]`):            "--dns",
		fmt.Sprintf(`{"name":"blue","options":{"socket":%q,"mtu":"1"}}`, h.socket): `no option "mtu"`,
		fmt.Sprintf(`{"name":"pod","options":{"socket":%q}}`, h.socket):            `no network "pod"`,
	} {
		run(t, network, nil, "create").fails(network, 0, want)
	}
}

func TestNetavarkSetupTeardown(t *testing.T) {
	h := newContainerHost(t)
	web := newContainer(t, "web")
	input := func(network, protocol string) string {
		return fmt.Sprintf(`{"container_id":"17","container_name":"web","network":%s,
			"port_mappings":[{"host_port":8000,"container_port":80,"range":2,"protocol":%q}],
			"network_options":{"interface_name":"eth1","aliases":["www"],"static_ips":["10.42.0.7"],"static_mac":"02:00:00:00:00:07"}}`, network, protocol)
	}
	run(t, input(h.podmanNetwork("blue", `"internal":true`), "tcp"), nil, "setup", web.netns).fails("an internal network that got egress", 0, "is internal in Podman")
	run(t, input(h.podmanNetwork("blue"), "sctp"), nil, "setup", web.netns).fails("SCTP", 0, "cannot be published for sctp: use tcp or udp")
	h.wantEndpoints("after refusals")

	good := input(h.podmanNetwork("blue"), "tcp,udp")
	run(t, good, nil, "setup", web.netns).succeeds("setup", `{"dns_search_domains":[],"dns_server_ips":["10.42.0.254"],
		"interfaces":{"eth1":{"mac_address":"02:00:00:00:00:07","subnets":[{"ipnet":"10.42.0.7/24","gateway":"10.42.0.1"}]}}}`)
	if got := h.added.Load(); !slices.Equal(got.GetAliases(), []string{"web", "www"}) || !slices.Equal(got.GetPublish(), []string{"8000:80", "8000:80/udp", "8001:81", "8001:81/udp"}) {
		t.Errorf("the daemon got %v", got)
	}
	h.wantEndpoints("after setup", "web")
	for range 2 {
		run(t, good, nil, "teardown", web.netns).succeeds("teardown", "")
		h.wantEndpoints("after teardown")
	}
}

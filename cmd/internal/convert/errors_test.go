//test:norace

package convert

import "testing"

// A refusal names the field that the operator has filled in, under the name that it has in the request.
func TestFieldOf(t *testing.T) {
	for field, want := range map[string]string{
		"":                                            "",
		"bootstrap.node.name":                         "name",
		"add_node.node.name":                          "name",
		"add_node.node.addresses[1]":                  "advertise",
		"add_node.node.addresses":                     "advertise",
		"add_node.node.public_key":                    "",
		"add_node.node.control_port":                  "",
		"options.token":                               "token",
		"options.remotes":                             "remotes",
		"options.advertise":                           "advertise",
		"update_node.id":                              "node",
		"update_node.role":                            "role",
		"remove_node.id":                              "node",
		"create_network.subnets[0]":                   "subnets[0]",
		"create_network.gateways[1]":                  "gateways[1]",
		"create_network.name":                         "name",
		"remove_network.id":                           "network",
		"update_network.id":                           "network",
		"update_network.way_out":                      "internal",
		"add_endpoint.ips[0]":                         "ips[0]",
		"add_endpoint.network":                        "network",
		"add_endpoint.node":                           "",
		"update_endpoint.id":                          "endpoint",
		"update_endpoint.router":                      "router",
		"update_endpoint.allow_addresses.prefixes[1]": "allow_addresses[1]",
		"add_endpoint.lease_end":                      "",
		"confirm_endpoint.id":                         "",
		"confirm_endpoint.generation":                 "",
		"remove_endpoint.id":                          "endpoint",
		"restore.name":                                "",
		"options.role":                                "role",
		"bootstrap":                                   "",
	} {
		if got := fieldOf(field); got != want {
			t.Errorf("%q is named %q, want %q", field, got, want)
		}
	}
}

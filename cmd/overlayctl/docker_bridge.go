package main

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// A host cannot get a network whose subnet its docker_gwbridge has. Docker gives that bridge the first free subnet of its own host, which
// another host may pick for its next network. So the setup moves a new bridge out of the way.

// mostAvoided limits the subnets that an engine skips for the bridges of other hosts. Its default pools have 31.
const mostAvoided = 4

func gatewayBridge() dockerapi.Network {
	return dockerapi.Network{Name: dockerapi.GatewayBridge, Driver: "bridge", Options: map[string]string{
		dockerapi.BridgeOption:                           dockerapi.GatewayBridge,
		"com.docker.network.bridge.enable_icc":           "false",
		"com.docker.network.bridge.enable_ip_masquerade": "true",
	}}
}

// createBridge creates the gateway bridge, which Docker would create for the first container.
func (s *dockerSetup) createBridge(ctx context.Context) error {
	const name = dockerapi.GatewayBridge
	if err := s.docker.Get(ctx, "/networks/"+name, nil); !dockerapi.IsNotFound(err) {
		return err
	}
	// Docker's own choice works in most cases, and doctor reports the others. So it stays if the daemon has none, as in an older release.
	choice, _ := s.api.ChooseGatewaySubnet(ctx, &overlaydv1.ChooseGatewaySubnetRequest{})
	err := s.docker.CreateNetwork(ctx, gatewayBridge())
	if subnet, invalid := netip.ParsePrefix(choice.GetSubnet()); err == nil && invalid == nil {
		err = s.moveBridge(ctx, subnet, choice.Others)
	}
	if err != nil {
		return fmt.Errorf("create the Docker network %s: %w", name, err)
	}
	s.say("Created %s, which provides egress for containers.", name)
	return nil
}

// moveBridge gives the new bridge another subnet. The engine goes on avoiding the one that it has picked, because a similar host picks the
// same if it joins with an older release, or has its bridge already. others are the subnets of the bridges that are known.
func (s *dockerSetup) moveBridge(ctx context.Context, subnet netip.Prefix, others []string) error {
	var picked dockerapi.Network
	if err := s.docker.Get(ctx, "/networks/"+dockerapi.GatewayBridge, &picked); err != nil {
		return err
	}
	var avoid []string
	for _, p := range picked.Subnets() {
		avoid = append(avoid, p.String())
	}
	for _, other := range others {
		if len(avoid) < mostAvoided && !slices.Contains(avoid, other) {
			avoid = append(avoid, other)
		}
	}
	avoid = slices.DeleteFunc(avoid, func(p string) bool { return p == subnet.String() })
	if len(avoid) == 0 {
		return nil // Docker has picked that subnet itself
	}
	if s.docker.RemoveNetwork(ctx, picked.ID) != nil {
		return nil // a container has it already
	}
	moved := gatewayBridge()
	moved.Labels = map[string]string{dockerapi.AvoidLabel: strings.Join(avoid, ",")}
	// Docker would take this gateway anyway, but `docker network inspect` shows it only if it is given.
	pool := dockerapi.Subnet{Subnet: subnet.String(), Gateway: subnet.Addr().Next().String()}
	moved.IPAM = &dockerapi.IPAM{Driver: "default", Config: []dockerapi.Subnet{pool}}
	if s.docker.CreateNetwork(ctx, moved) != nil { // a network without a route may have the subnet
		return s.docker.CreateNetwork(ctx, gatewayBridge())
	}
	return nil
}

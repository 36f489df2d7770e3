// Command gocni sets up, checks and removes a container's network with go-cni, the library that containerd, nerdctl and
// Nomad use. The tests build it twice: go.mod has containerd 2's version, and older.mod has containerd 1.7's.
package main

import (
	"context"
	"fmt"
	"os"

	gocni "github.com/containerd/go-cni"
)

func main() {
	if len(os.Args) != 5 {
		fmt.Fprintln(os.Stderr, "usage: gocni PLUGINS NETWORKS CONTAINER NAMESPACE")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(plugins, networks, container, namespace string) error {
	ctx := context.Background()
	cni, err := gocni.New(gocni.WithPluginDir([]string{plugins}), gocni.WithPluginConfDir(networks), gocni.WithInterfacePrefix("eth"))
	if err != nil {
		return err
	}
	if err := cni.Load(gocni.WithAllConf); err != nil {
		return fmt.Errorf("load: %w", err)
	}
	if err := cni.Remove(ctx, container, namespace); err != nil { // as nerdctl does
		return fmt.Errorf("remove before the start: %w", err)
	}
	ports := gocni.WithCapabilityPortMap([]gocni.PortMapping{{HostPort: 8099, ContainerPort: 80, Protocol: "tcp"}, {HostPort: 8099, ContainerPort: 80, Protocol: "udp"}})
	got, err := cni.Setup(ctx, container, namespace, ports)
	if err != nil {
		return fmt.Errorf("set up: %w", err)
	}
	if err := cni.Status(); err != nil {
		return fmt.Errorf("status: %w", err)
	}
	if err := cni.Check(ctx, container, namespace, ports); err != nil {
		return fmt.Errorf("check: %w", err)
	}
	fmt.Println(got.Interfaces["eth0"].IPConfigs[0].IP, got.DNS[0].Nameservers)
	return cni.Remove(ctx, container, namespace, ports)
}

package compare

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// nebulaConfig needs no lighthouse. It turns on the offloads, which releases without them ignore, and enlarges the socket buffers,
// so that Nebula's defaults do not flatter overlayd.
const nebulaConfig = `
pki: {ca: ca.crt, cert: $host.crt, key: $host.key}
static_host_map: {"$peer": ["$peer_listen"]}
listen: {host: $listen, port: $port, udp_offloads: true, read_buffer: 4194304, write_buffer: 4194304}
logging: {level: warning}
tun:
  dev: $device
  mtu: $mtu
  use_offloads: true
  unsafe_routes: [{route: $peer_containers, via: $peer, mtu: $mtu}]
firewall:
  inbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
  outbound: [{port: any, proto: any, host: any, local_cidr: 0.0.0.0/0}]
`

func probeNebula(ctx context.Context) (string, error) {
	return programVersion(ctx, "nebula", "-version")
}

func connectNebula(ctx context.Context, t *tunnel) error {
	if err := t.run(ctx, t.ends[0].host, "nebula-cert", "ca", "-name", "bench"); err != nil {
		return err
	}
	for i, end := range t.ends {
		if err := startNebula(ctx, t, end, t.ends[1-i]); err != nil {
			return err
		}
	}
	return nil
}

func startNebula(ctx context.Context, t *tunnel, end, peer tunnelEnd) error {
	name := end.host.Name()
	err := t.run(ctx, end.host, "nebula-cert", "sign", "-name", name, "-ip", end.address.String(), "-subnets", end.containers.String())
	if err != nil {
		return err
	}
	values := map[string]any{
		"host":            name,
		"listen":          end.listen.Addr(),
		"port":            end.listen.Port(),
		"device":          end.device,
		"mtu":             t.mtu,
		"peer":            peer.address.Addr(),
		"peer_listen":     peer.listen,
		"peer_containers": peer.containers,
	}
	config := os.Expand(nebulaConfig, func(key string) string { return fmt.Sprint(values[key]) })
	file := filepath.Join(t.dir, name+".yaml")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return err
	}
	return t.start(end.host, "nebula", "-config", file)
}

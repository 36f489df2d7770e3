package compare

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

// probeWireGuard creates a device in a temporary namespace. The version is the kernel's.
func probeWireGuard(context.Context) (string, error) {
	ns, err := benchhost.NewNamespace()
	if err != nil {
		return "", err
	}
	defer ns.Close()
	release, _ := benchhost.Kernel()
	return release, addWireGuardDevice(ns, "probe")
}

func probeWireGuardGo(ctx context.Context) (string, error) {
	return programVersion(ctx, "wireguard-go", "--version")
}

func addWireGuardDevice(ns load.Namespace, name string) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	if err := ns.Do(func() error { return netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs}) }); err != nil {
		return fmt.Errorf("create a WireGuard device in the kernel: %w", err)
	}
	return nil
}

func connectWireGuard(ctx context.Context, t *tunnel) error {
	for _, end := range t.ends {
		if err := addWireGuardDevice(end.host, end.device); err != nil {
			return err
		}
	}
	return configureWireGuard(ctx, t)
}

func connectWireGuardGo(ctx context.Context, t *tunnel) error {
	for _, end := range t.ends {
		if err := t.start(end.host, "wireguard-go", "--foreground", end.device); err != nil {
			return err
		}
		answers := func() error { return t.run(ctx, end.host, "wg", "show", end.device) }
		if err := t.await(ctx, "the device of wireguard-go", answers); err != nil {
			return err
		}
	}
	return configureWireGuard(ctx, t)
}

// configureWireGuard gives the devices of either implementation their keys, peers and routes.
func configureWireGuard(ctx context.Context, t *tunnel) error {
	var private, public [2]string
	for i := range t.ends {
		key, err := ecdh.X25519().GenerateKey(rand.Reader)
		if err != nil {
			return fmt.Errorf("generate a WireGuard key: %w", err)
		}
		private[i] = base64.StdEncoding.EncodeToString(key.Bytes())
		public[i] = base64.StdEncoding.EncodeToString(key.PublicKey().Bytes())
	}
	for i, end := range t.ends {
		peer, keyFile := t.ends[1-i], filepath.Join(t.dir, end.host.Name()+".key")
		if err := os.WriteFile(keyFile, []byte(private[i]), 0o600); err != nil {
			return err
		}
		err := t.run(ctx, end.host, "wg", "set", end.device, "listen-port", fmt.Sprint(end.listen.Port()), "private-key", keyFile,
			"peer", public[1-i], "endpoint", peer.listen.String(), "allowed-ips", peer.containers.String())
		if err != nil {
			return err
		}
		if err := routeToPeer(end, peer, t.mtu); err != nil {
			return fmt.Errorf("route through WireGuard on %s: %w", end.host.Name(), err)
		}
	}
	return nil
}

func routeToPeer(end, peer tunnelEnd, mtu int) error {
	return end.host.Do(func() error {
		device, err := netlink.LinkByName(end.device)
		if err != nil {
			return err
		}
		return errors.Join(
			netlink.LinkSetMTU(device, mtu),
			netlink.AddrAdd(device, &netlink.Addr{IPNet: ipNet(end.address)}),
			netlink.LinkSetUp(device),
			netlink.RouteAdd(&netlink.Route{LinkIndex: device.Attrs().Index, Dst: ipNet(peer.containers), Scope: netlink.SCOPE_LINK}),
		)
	})
}

//go:build linux

package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Listen opens a port of the sandbox for UDP and TCP, at all addresses of its bridge.
func (s *Sandbox) Listen(port uint16) (net.PacketConn, net.Listener, error) {
	var (
		udp net.PacketConn
		tcp net.Listener
		all net.ListenConfig
	)
	at := ":" + strconv.Itoa(int(port))
	err := s.Do(func() (err error) {
		// Allow low ports without CAP_NET_BIND_SERVICE. That is safe, because only overlayd uses the sandbox.
		if err := sysctl.Ensure("net/ipv4/ip_unprivileged_port_start", "0"); err != nil {
			return err
		}
		udp, err = all.ListenPacket(context.Background(), "udp", at)
		if err != nil {
			return err
		}
		tcp, err = all.Listen(context.Background(), "tcp", at)
		if err != nil {
			return errors.Join(err, udp.Close())
		}
		return nil
	})
	if err != nil {
		return nil, nil, fmt.Errorf("listen in bridge namespace %s: %w", s.name, err)
	}
	return udp, tcp, nil
}

//go:build e2e

package manual

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	echoPort = ":7"
	attempts = 3000 // of each trial; none is repeated
	clients  = 4
	// lostAfter is when an attempt counts as lost, on a machine that runs other tests too.
	lostAfter = 15 * time.Second
)

// container is one that a guide has left running.
type container struct {
	name     string // by which the others find it, or its service
	address  string
	netns    string
	resolver string
}

// namespaceOn returns a container that `overlayctl endpoint add` has attached.
func namespaceOn(h *usedHost, name string) container {
	return container{
		name:     name,
		address:  h.Sh(`ip -n %s -4 -brief address show eth0 | grep -oE '[0-9.]+/' | tr -d /`, name),
		netns:    h.Path("/run/netns/" + name),
		resolver: h.Sh(`awk '$1 == "nameserver" { print $2; exit }' /etc/netns/%s/resolv.conf`, name),
	}
}

// replicaOn returns the container of a service of the guides' project on a host.
func replicaOn(h *usedHost, service string) container {
	const format = `{{.NetworkSettings.Networks.shop_default.IPAddress}} {{.NetworkSettings.SandboxKey}}`
	address, netns, _ := strings.Cut(h.Sh("docker inspect -f '%s' $(docker ps -qf name=shop.%s | head -n 1)", format, service), " ")
	return container{name: service, address: address, netns: h.Path(strings.TrimPrefix(netns, "/var")), resolver: "127.0.0.11"}
}

// serveEcho returns all TCP and UDP data to its sender, until the test ends.
func serveEcho(t *testing.T, netns string) {
	var streams net.Listener
	var datagrams net.PacketConn
	linktest.Must(t, rig.InNetns(netns, func() error {
		var tcpErr, udpErr error
		streams, tcpErr = net.Listen("tcp4", echoPort)
		datagrams, udpErr = net.ListenPacket("udp4", echoPort)
		return errors.Join(tcpErr, udpErr)
	}))
	t.Cleanup(func() { linktest.Must(t, streams.Close(), datagrams.Close()) })
	go func() {
		for {
			conn, err := streams.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, conn) // the client reports a failure
			}()
		}
	}()
	go func() {
		buffer := make([]byte, 1<<16)
		for {
			n, from, err := datagrams.ReadFrom(buffer)
			if err != nil {
				return
			}
			_, _ = datagrams.WriteTo(buffer[:n], from)
		}
	}()
}

func (c container) dial(network, to string) (conn net.Conn, err error) {
	err = rig.InNetns(c.netns, func() (err error) {
		conn, err = net.DialTimeout(network, to, lostAfter)
		return err
	})
	if err != nil {
		return nil, err
	}
	return conn, conn.SetDeadline(time.Now().Add(lostAfter))
}

// lookUp sends one query from a new port, as a C library does.
func (c container) lookUp(name string) (string, error) {
	conn, err := c.dial("udp4", c.resolver+":53")
	if err != nil {
		return "", err
	}
	defer conn.Close()
	client := dns.Client{Timeout: lostAfter}
	reply, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(name+".", dns.TypeA), &dns.Conn{Conn: conn})
	if err != nil {
		return "", fmt.Errorf("look up %s: %w", name, err)
	}
	if len(reply.Answer) == 0 {
		return "", fmt.Errorf("look up %s: %s without an address", name, dns.RcodeToString[reply.Rcode])
	}
	return dns.Field(reply.Answer[0], 1), nil
}

// echo sends random data over a new connection, and compares what comes back.
func (c container) echo(network, address string, size int) error {
	conn, err := c.dial(network, address+echoPort)
	if err != nil {
		return err
	}
	defer conn.Close()
	sent, received := make([]byte, size), make([]byte, size)
	for i := range sent {
		sent[i] = byte(rand.Uint32())
	}
	go conn.Write(sent) // the read fails too
	if _, err := io.ReadFull(conn, received); err != nil {
		return fmt.Errorf("echo of %d bytes: %w", size, err)
	}
	if !bytes.Equal(sent, received) {
		return fmt.Errorf("the echo of %d bytes from %s differs", size, address)
	}
	return nil
}

func (c container) echoByName(name string, size int) error {
	address, err := c.lookUp(name)
	if err != nil {
		return err
	}
	return c.echo("tcp4", address, size)
}

// loads are the kinds of attempts, with their shares in percent.
var loads = []struct {
	share int
	try   func(from, to container) error
}{
	{30, func(from, to container) error { _, err := from.lookUp(to.name); return err }},
	{20, func(from, _ container) error { _, err := from.lookUp(outsideName); return err }},
	{20, func(from, to container) error { return from.echoByName(to.name, 100) }},
	{12, func(from, to container) error { return from.echo("tcp4", to.address, 2000) }},
	{1, func(from, to container) error { return from.echo("tcp4", to.address, 100_000) }},
	{10, func(from, to container) error { return from.echo("udp4", to.address, 1000) }},
	{2, func(from, to container) error { return from.echo("udp4", to.address, 4000) }}, // in fragments
	{5, func(from, _ container) error { return from.echoByName(outsideName, 5000) }},
}

// talk waits until each kind of attempt has passed between all containers. After that no attempt may fail.
func talk(t *testing.T, seed uint64, containers ...container) error {
	var kinds, mix []func() error
	for _, from := range containers {
		serveEcho(t, from.netns)
		for _, to := range containers {
			if from == to {
				continue
			}
			for _, load := range loads {
				attempt := func() error { return load.try(from, to) }
				kinds = append(kinds, attempt)
				for range load.share {
					mix = append(mix, attempt)
				}
			}
		}
	}
	for _, attempt := range kinds {
		if err := rig.Retry(convergence, attempt); err != nil {
			return fmt.Errorf("the containers do not talk: %w", err)
		}
	}
	r := rand.New(rand.NewPCG(seed, 1))
	group, ctx := errgroup.WithContext(t.Context())
	group.SetLimit(clients)
	for n := 0; n < attempts && ctx.Err() == nil; n++ {
		group.Go(mix[r.IntN(len(mix))])
	}
	if err := group.Wait(); err != nil {
		return fmt.Errorf("an attempt has failed after the containers had talked: %w", err)
	}
	return nil
}

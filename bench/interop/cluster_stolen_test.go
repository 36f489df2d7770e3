//go:build e2e

package interop

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/capture"
	lab "github.com/overlayd/overlayd/bench/testbed"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// thief is an on-path attacker with one host's certificate and private key.
type thief struct {
	at   *lab.Namespace
	has  *identity.Credentials
	to   *member // the target host
	id   string  // of that node
	conn *net.UDPConn

	mu       sync.Mutex
	recorded [][]byte // sealed datagrams between any two hosts
}

// steal copies the identity of a host.
func steal(t *testing.T, l *lab.Lab, from, to *member, name string) *thief {
	t.Helper()
	has, err := identity.Load(filepath.Join(from.dir, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	x := &thief{at: l.Router(), has: has, to: to, id: to.nodes()[name].Id}
	on(t, x.at, func() (err error) {
		x.conn, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(underlay(to.host), header.VXLANPort)))
		return err
	})
	t.Cleanup(func() { x.conn.Close() })
	return x
}

// record captures encrypted datagrams between the hosts.
func (x *thief) record(t *testing.T, l *lab.Lab, enough int) {
	t.Helper()
	for _, h := range l.Hosts() {
		c, err := capture.Open(x.at, h.Name(), capture.Received, func(p *capture.Packet) {
			at := bytes.Index(p.Data, []byte("\x00ovs"))
			x.mu.Lock()
			defer x.mu.Unlock()
			if at >= 0 && p.Offload.GSOType == header.GSONone && len(x.recorded) < enough {
				x.recorded = append(x.recorded, bytes.Clone(p.Data[at:]))
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := c.Stop(); err != nil {
				t.Error(err)
			}
		}()
	}
	settled(t, "datagrams to record", func() (bool, string) {
		x.mu.Lock()
		defer x.mu.Unlock()
		return len(x.recorded) == enough, fmt.Sprint(len(x.recorded))
	})
}

// ask requests a send key with the stolen identity.
func (x *thief) ask(t *testing.T) (seal.Key, error) {
	protocols := new(http.Protocols)
	protocols.SetHTTP2(true)
	tr := &http.Transport{Protocols: protocols, DialTLSContext: func(ctx context.Context, _, address string) (c net.Conn, err error) {
		if err := x.at.Do(func() error { c, err = (&net.Dialer{}).DialContext(ctx, "tcp", address); return err }); err != nil {
			return nil, err
		}
		cfg := x.has.ClientTLS(identity.Expect{}).Clone()
		cfg.MinVersion, cfg.NextProtos = tls.VersionTLS13, []string{"h2"}
		return tls.Client(c, cfg), nil
	}}
	defer tr.CloseIdleConnections()
	random := make([]byte, seal.RandomLen)
	_, _ = rand.Read(random) // never fails
	r, err := peerv1connect.NewSealServiceClient(&http.Client{Transport: tr, Timeout: 20 * time.Second}, "https://"+x.to.control()).
		GetSealKey(t.Context(), &peerv1.GetSealKeyRequest{Random: random})
	if err != nil {
		return seal.Key{}, err
	}
	name := func(node string) string { return x.has.ClusterID() + "/" + node }
	return seal.Derive(r.Index, random, r.Random, name(x.has.NodeID()), name(x.id))
}

// lane returns a seal.Lane for a new key.
func (x *thief) lane(t *testing.T) *seal.Lane {
	t.Helper()
	k, err := x.ask(t)
	if err != nil {
		t.Fatal(err)
	}
	s, err := seal.NewSealing(k, 1)
	if err != nil {
		t.Fatal(err)
	}
	return s.Lane(0)
}

// say sends an encrypted datagram from a station to the target host's container.
func (x *thief) say(t *testing.T, l *seal.Lane, v addr.VNI, from addr.MAC, ip netip.Addr, to *container, port uint16) {
	t.Helper()
	f := frametest.UDP4(frametest.Opts{SrcMAC: from, DstMAC: to.mac(t), Src: ip, Dst: to.ip, DstPort: port, Data: []byte("from a thief")}).Bytes()
	b, ok := l.Seal(nil, encapsulate(v, f))
	if !ok {
		t.Fatal("the key is used up")
	}
	send(t, x.conn, b)
}

// opens checks the limits of the stolen identity. It can impersonate the third host's containers, but cannot decrypt
// recorded traffic or impersonate others. Call the returned check after removing that host.
func (x *thief) opens(t *testing.T, l *lab.Lab, c []*container) (removed func(t *testing.T)) {
	victim := x.to
	v := victim.vniOf(network)

	x.record(t, l, 300)
	for range 4 {
		k, err := x.ask(t)
		if err != nil {
			t.Fatalf("a host of the cluster gets no key: %v", err)
		}
		o, err := seal.NewOpening(k)
		if err != nil {
			t.Fatal(err)
		}
		var with seal.Opener
		for _, b := range x.recorded {
			b = bytes.Clone(b)
			binary.BigEndian.PutUint32(b[4:], k.Index)
			if _, fault := with.Open(o, b); fault != seal.Forged {
				t.Fatal("a recorded datagram was opened")
			}
		}
	}

	lane := x.lane(t)
	var ear *net.UDPConn
	on(t, c[1], func() (err error) {
		ear, err = net.ListenUDP("udp4", &net.UDPAddr{})
		return err
	})
	defer ear.Close()
	port := ear.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	settled(t, "the thief to be taken for the host", func() (bool, string) {
		x.say(t, lane, v, c[2].mac(t), c[2].ip, c[1], port)
		_ = ear.SetReadDeadline(time.Now().Add(100 * time.Millisecond)) // the read would fail too
		_, from, err := ear.ReadFromUDPAddrPort(make([]byte, 100))
		return err == nil && from.Addr() == c[2].ip, fmt.Sprint(from, err)
	})
	before := victim.counted()
	settled(t, "a drop of what it says for another host", func() (bool, string) {
		x.say(t, lane, v, c[0].mac(t), c[0].ip, c[1], port)
		got := victim.counted().since(before)
		return got["source_spoofed"] > 0, got.String()
	})

	return func(t *testing.T) {
		if _, err := x.ask(t); err == nil {
			t.Error("the identity of a host that was removed gets a key")
		}
		before := victim.counted()
		settled(t, "a drop of what it goes on saying", func() (bool, string) {
			x.say(t, lane, v, c[2].mac(t), c[2].ip, c[1], port)
			got := victim.counted().since(before)
			return got["seal_unknown"] > 0, got.String()
		})
	}
}

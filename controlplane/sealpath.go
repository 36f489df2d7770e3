package controlplane

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// A key can also be agreed on a connection that does not lead to the control port. The TLS handshake, the checks of both nodes and the
// two messages are those of the call. Each message follows its length, and nothing else is served.

// protocolSealKey is the TLS application protocol of such a connection.
const protocolSealKey = "overlayd-key-1"

// CrossesNAT reports whether this node or the one with the given ID is behind NAT.
func (n *Node) CrossesNAT(node string) bool {
	m, err := n.current()
	return err == nil && (m.peers.BehindNAT() || m.peers.Newest().Node(node).GetBehindNat())
}

// SealKeyOver is SealKey on a connection whose other end calls ServeSealKey. It closes conn, which has to limit the time.
func (n *Node) SealKeyOver(conn net.Conn, node string, askBack bool) (seal.Key, error) {
	defer conn.Close()
	return n.fetchSealKey(node, askBack, func(c *peer.Client, to *statev1.Node, req *sealRequest) (*sealResponse, error) {
		cfg := c.Creds.ClientTLS(identity.Expect{NodeID: to.Id})
		cfg.NextProtos = []string{protocolSealKey}
		secured := tls.Client(conn, cfg)
		if _, err := protodelim.MarshalTo(secured, req); err != nil {
			return nil, err
		}
		res := new(sealResponse)
		if err := readSealMessage(secured, res); err != nil {
			return nil, fmt.Errorf("it has refused the request, or not answered: %w", err)
		}
		return res, nil
	})
}

// ServeSealKey answers one SealKeyOver. It closes conn, which has to limit the time and the bytes.
func (n *Node) ServeSealKey(conn net.Conn) error {
	m, err := n.current()
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	secured := tls.Server(conn, m.creds.ServerTLS(protocolSealKey))
	defer secured.Close()
	req := new(sealRequest)
	if err := readSealMessage(secured, req); err != nil {
		return err
	}
	caller, err := admitForSealKey(m.peers, secured.ConnectionState())
	if err != nil {
		return err
	}
	res, err := issueSealKey(&n.handlers, m.self, caller.NodeID, req)
	if err != nil {
		return err
	}
	_, err = protodelim.MarshalTo(secured, res)
	return err
}

// admitForSealKey returns the caller, if it is a member with a certificate that is valid now.
func admitForSealKey(c *peer.Client, cs tls.ConnectionState) (identity.Identity, error) {
	if cs.NegotiatedProtocol != protocolSealKey {
		return identity.Identity{}, errors.New("it does not ask for a key")
	}
	if err := c.Check(cs, nil); err != nil {
		return identity.Identity{}, err
	}
	if identity.Overdue(cs) {
		return identity.Identity{}, errors.New("its certificate is not valid now")
	}
	return identity.Peer(cs)
}

func readSealMessage(from *tls.Conn, into proto.Message) error {
	return protodelim.UnmarshalOptions{MaxSize: peer.MaxAnswer}.UnmarshalFrom(bufio.NewReader(from), into)
}

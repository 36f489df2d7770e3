package identity

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// ErrNoCertificate means that the peer presented no certificate. A joining host has none.
var ErrNoCertificate = errors.New("the peer presented no certificate")

// ErrOtherRole means that the peer does not have the expected role.
var ErrOtherRole = errors.New("the peer has another role")

type otherRole string

func (e otherRole) Error() string      { return string(e) }
func (otherRole) Is(target error) bool { return target == ErrOtherRole }

// ErrOtherNode means that the peer belongs to the cluster but is not the expected node.
var ErrOtherNode = errors.New("its address may have passed to another host")

const (
	idBytes = 8 // bytes per ID; two hexadecimal digits each
	scheme  = "overlayd"
)

// NewID returns a random ID for a cluster or a node: 16 lower-case hexadecimal digits.
func NewID() string {
	var b [idBytes]byte
	_, _ = rand.Read(b[:]) // never returns an error; it crashes the process instead
	return hex.EncodeToString(b[:])
}

// Identity is the node identity in a certificate.
type Identity struct {
	ClusterID string // 16 hexadecimal digits
	NodeID    string // 16 hexadecimal digits
	Role      statev1.Role
}

// String returns a form such as `manager 0123456789abcdef of cluster fedcba9876543210`.
func (i Identity) String() string {
	return fmt.Sprintf("%s %s of cluster %s", roleName(i.Role), i.NodeID, i.ClusterID)
}

// Peer returns the identity of a connection's peer, or ErrNoCertificate. It does not verify the certificate, so the
// connection must use a TLS configuration from this package.
func Peer(cs tls.ConnectionState) (Identity, error) {
	if len(cs.PeerCertificates) == 0 {
		return Identity{}, ErrNoCertificate
	}
	return identityOf(cs.PeerCertificates[0])
}

// uri returns the identity's URI SAN.
func (i Identity) uri() string {
	return scheme + "://" + i.ClusterID + "/" + roleName(i.Role) + "/" + i.NodeID
}

// check validates the identity.
func (i Identity) check() error {
	if err := cmp.Or(checkID("cluster", i.ClusterID), checkID("node", i.NodeID)); err != nil {
		return err
	}
	if i.Role != statev1.Role_ROLE_WORKER && i.Role != statev1.Role_ROLE_MANAGER {
		return fmt.Errorf("the role %v is neither worker nor manager", i.Role)
	}
	return nil
}

// identityOf returns the identity in a certificate. It requires exactly one URI in canonical form, so that no two
// parsers can disagree.
func identityOf(c *x509.Certificate) (Identity, error) {
	if n := len(c.URIs); n != 1 {
		return Identity{}, fmt.Errorf("the certificate has %d URIs and must have 1, %s://CLUSTER/ROLE/NODE: it was not issued to a node",
			n, scheme)
	}
	return parseURI(c.URIs[0])
}

func parseURI(u *url.URL) (Identity, error) {
	role, node, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	i := Identity{ClusterID: u.Host, NodeID: node, Role: roleNamed(role)}
	if err := i.check(); err != nil || u.String() != i.uri() {
		return Identity{}, fmt.Errorf("the URI of the certificate is %.100q and should be %s://CLUSTER/ROLE/NODE: "+
			"it was not issued to a node", u.String(), scheme)
	}
	return i, nil
}

// checkID validates a cluster or node ID.
func checkID(what, id string) error {
	if !isHex(id, idBytes) {
		return fmt.Errorf("%.40q is not a %s ID: it must have %d lower-case hexadecimal digits", id, what, 2*idBytes)
	}
	return nil
}

// roleName returns a role's name in certificates and messages.
func roleName(r statev1.Role) string {
	switch r {
	case statev1.Role_ROLE_WORKER:
		return "worker"
	case statev1.Role_ROLE_MANAGER:
		return "manager"
	}
	return "node of unknown role"
}

func roleNamed(s string) statev1.Role {
	for _, r := range []statev1.Role{statev1.Role_ROLE_WORKER, statev1.Role_ROLE_MANAGER} {
		if roleName(r) == s {
			return r
		}
	}
	return statev1.Role_ROLE_UNSPECIFIED
}

package controlplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/loop"
)

// initialVersion is the version of a new cluster. It stays when a release adds a version, so that a host with an earlier release
// can join until the cluster uses something that the host lacks. It cannot be lower: at version 3, a new cluster would lack
// Docker's networks and names until its upgrade was finished.
const initialVersion = 4

// nameField is the field of a refusal that concerns the name of a joining node.
const nameField = "add_node.node.name"

// Options describe this node to the cluster.
type Options struct {
	Name      string       // unique among the nodes
	Addresses []netip.Addr // candidate underlay addresses, the preferred one first
	Choice    Choice       // how Addresses were chosen

	// VXLANPort is the UDP port of the cluster that Init creates; 0 = Config.VXLANPort, or else the default.
	VXLANPort uint16
	// CheckVXLANPort returns an error if this host cannot use a port. It is called before anything is stored. If it is
	// set and Config.VXLANPort is not, the node adopts the port of the cluster that it joins or restores: see
	// Node.VXLANPort.
	CheckVXLANPort func(port uint16) error
	// EncryptNetworks is the setting of the cluster that Init creates. It needs cluster version 8, and so does a name in Choice.
	EncryptNetworks bool
}

// Choice records how a node's addresses were selected, so that the selection can be repeated when the host's addresses
// change. Node only stores it.
type Choice struct {
	Stated  []netip.Addr `json:"stated,omitempty"` // configured by the operator
	Derived bool         `json:"derived"`          // interface addresses are derived from the host's routes
	Toward  netip.Addr   `json:"toward"`           // the route to this address is preferred; invalid = the default route

	Names    []string     `json:"names,omitempty"`    // DNS names that the operator has configured
	Resolved []netip.Addr `json:"resolved,omitempty"` // the part of Stated that Names last resolved to
}

// Name returns the DNS name by which other nodes look for this one, or "".
func (c Choice) Name() string {
	if len(c.Names) == 0 {
		return ""
	}
	return c.Names[0]
}

// Tokens holds the join tokens. Keep them secret.
type Tokens struct {
	Worker, Manager string
}

// Init creates a cluster with this node as its first manager.
func (n *Node) Init(ctx context.Context, o Options) (Tokens, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	l, err := n.newLocal(o)
	if err != nil {
		return Tokens{}, err
	}
	if err := n.cfg.firstPort(l, o); err != nil {
		return Tokens{}, err
	}
	l.ClusterID = identity.NewID()
	authority, err := identity.NewAuthority(l.ClusterID, time.Now())
	if err != nil {
		return Tokens{}, err
	}
	secrets := &statev1.Secrets{
		CaCertificate: authority.CertificateDER(), CaKey: authority.KeyDER(),
		WorkerToken: identity.NewSecret(), ManagerToken: identity.NewSecret(),
		GossipKeys: [][]byte{manager.NewGossipKey()},
	}
	m, err := n.firstManager(l, authority, secrets)
	if err != nil {
		return Tokens{}, err
	}
	boot := &statev1.Bootstrap{
		ClusterId: l.ClusterID,
		Node:      l.wire(m.self.VXLANPort, m.creds.Load(), statev1.Role_ROLE_MANAGER),
		Secrets:   secrets,
	}
	boot.Node.DnsName = o.Choice.Name()
	if o.EncryptNetworks {
		boot.Settings = &statev1.Settings{EncryptNetworks: true}
	}
	m.create = func(ctx context.Context, s *manager.Server) (*statev1.Result, error) {
		return s.Propose(ctx, &statev1.Command{
			Version: min(n.cfg.rules, initialVersion),
			Kind:    &statev1.Command_Bootstrap{Bootstrap: boot},
		})
	}
	if err := n.start(ctx, m); err != nil {
		return Tokens{}, fmt.Errorf("create a cluster: %w", err)
	}
	return tokensOf(secrets)
}

// firstManager gives this node an identity as the first manager of a cluster.
func (n *Node) firstManager(l *local, authority *identity.Authority, secrets *statev1.Secrets) (*member, error) {
	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	csr, err := key.CSR()
	if err != nil {
		return nil, err
	}
	cert, err := authority.Issue(csr, l.NodeID, statev1.Role_ROLE_MANAGER, time.Now())
	if err != nil {
		return nil, err
	}
	creds, err := identity.NewCredentials(key, cert, authority.CertificateDER())
	if err != nil {
		return nil, err
	}
	l.GossipKeys = secrets.GossipKeys
	return n.saveIdentity(l, creds)
}

// saveIdentity saves the credentials of a new membership and returns its member.
func (n *Node) saveIdentity(l *local, creds *identity.Credentials) (*member, error) {
	if err := creds.Save(n.cfg.identityDir()); err != nil {
		return nil, errors.Join(fmt.Errorf("save the identity of this node: %w", err), n.forget())
	}
	return newMember(n, l, creds), nil
}

// invalid returns the Refusal for a wrong option.
func invalid(field, message string) error {
	return Refusal{Kind: statev1.Error_KIND_INVALID, Field: field, Message: message}
}

// Join joins the token's cluster through the first manager in remotes (host:port) that answers. The token determines
// the role. A join that fails leaves no member behind, unless its error says so. Join also readmits a member that missed a CA rotation.
func (n *Node) Join(ctx context.Context, token string, remotes []string, o Options) (*statev1.Node, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t, err := identity.ParseToken(token)
	if m := n.member.Load(); m != nil && err == nil && len(remotes) > 0 && !m.creds.Load().Knows(t) {
		return m.rejoin(ctx, t, remotes, o)
	}
	l, bad := n.newLocal(o)
	if bad != nil {
		return nil, bad
	}
	if err != nil {
		return nil, invalid("options.token", err.Error())
	}
	if len(remotes) == 0 {
		return nil, invalid("options.remotes", "no manager is given: give the host:port of the control port of at least one")
	}
	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	csr, err := key.CSR()
	if err != nil {
		return nil, err
	}
	req := &peerv1.JoinRequest{
		TokenSecret:        t.Secret,
		CertificateRequest: csr,
		Node:               l.wire(n.cfg.vxlanPort(l), nil, statev1.Role_ROLE_UNSPECIFIED),
		Rules:              n.cfg.rules,
	}
	call := newJoinCall(n.cfg.Simulation.network(), t, remotes)
	res, err := n.askToJoin(ctx, call, l, o, req)
	if err != nil {
		return nil, call.undo(key, req, err)
	}
	creds, err := issuedCredentials(key, l.NodeID, res)
	if err != nil {
		return nil, mayRemain(err, l.NodeID)
	}
	l.ClusterID, l.GossipKeys, l.Managers = creds.ClusterID(), res.GossipKeys, peer.ManagersFromWire(res.Managers)
	l.Joined, l.EarlyNetworks, l.BehindNAT = res.Node.GetIndex(), res.EarlyNetworks, res.Node.GetBehindNat()
	l.keepRemotes(remotes)
	if err := n.startJoined(ctx, call, l, creds); err != nil {
		return nil, err
	}
	return res.Node, nil
}

// askToJoin returns the answer of the manager that has added the new member l to the state.
func (n *Node) askToJoin(ctx context.Context, call *joinCall, l *local, o Options, req *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	ask := func(ctx context.Context, req *peerv1.JoinRequest) (res *peerv1.JoinResponse, err error) {
		res, call.calledBack, err = n.cfg.joinListening(ctx, req, call.send)
		return res, err
	}
	res, err := n.cfg.joinOnPort(ctx, l, o, req, ask)
	if r := peer.Refused(err); r.GetKind() == statev1.Error_KIND_EXISTS && r.Field == nameField && o.Name == "" {
		// Hosts built from one image may share a hostname. The operator did not choose it, so add a suffix.
		l.Name = fmt.Sprintf("%.56s-%.6s", l.Name, l.NodeID)
		req.Node.Name = l.Name
		return ask(ctx, req)
	}
	return res, err
}

// startJoined starts a membership that the managers list already. If that fails, it takes the node out of the cluster again.
func (n *Node) startJoined(ctx context.Context, call *joinCall, l *local, creds *identity.Credentials) error {
	m, err := n.saveIdentity(l, creds)
	if err == nil {
		m.calledBack = call.calledBack
		err = n.start(ctx, m)
	}
	if err != nil {
		failure := fmt.Errorf("join the cluster: %w", err)
		if err := call.withdraw(creds); err != nil {
			n.log.Warn("the join failed, and the managers still list this node: run `overlayctl node rm --force` on a manager",
				"error", err)
			return mayRemain(failure, l.NodeID)
		}
		return failure
	}
	if m.await(ctx, l.Joined) { // the operator's next command on this node sees the cluster
		m.awaitHub(ctx)
		return nil
	}
	why := cmp.Or(ctx.Err(), errGone)
	if call.withdraw(creds) != nil { // a member that may yet catch up is better than an entry without a host
		return fmt.Errorf("this node has joined, but has not received the state of the cluster yet: %w; see `overlayctl cluster status`",
			why)
	}
	m.leave()
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), peer.CallTimeout)
	defer cancel()
	loop.Until(leaving, time.Millisecond, func() bool { return n.member.Load() != m }) // Run notices
	return fmt.Errorf("this node has not received the state of the cluster, and has left it again: %w; "+
		"check that it reaches the addresses that the managers advertise", why)
}

// rejoin readmits a member that missed a CA rotation. The token authenticates the new CA to the node, and the node to
// the managers. The node keeps its ID and its endpoints.
func (m *member) rejoin(ctx context.Context, t identity.Token, remotes []string, o Options) (*statev1.Node, error) {
	old := m.creds.Load()
	csr, err := old.CSR()
	if err != nil {
		return nil, err
	}
	self := m.peers.Replica.Node(m.self.ID)
	if self == nil {
		self = new(m.file.get()).wire(m.self.VXLANPort, nil, statev1.Role_ROLE_UNSPECIFIED)
	}
	self.Name, self.VxlanPort = cmp.Or(o.Name, self.Name), uint32(m.self.VXLANPort)
	if len(o.Choice.Stated) > 0 {
		self.Addresses = nil
		for _, a := range o.Addresses {
			self.Addresses = append(self.Addresses, a.String())
		}
	}
	res, err := newJoinCall(m.peers.Network, t, remotes).send(ctx, &peerv1.JoinRequest{
		TokenSecret:        t.Secret,
		CertificateRequest: csr,
		Node:               self,
		Rules:              m.self.Version,
	})
	if err != nil {
		return nil, err
	}
	creds, err := old.Readmitted(res.Certificate, res.CaCertificate)
	if err == nil {
		creds, _, err = creds.Follow(res.Authorities)
	}
	if err != nil {
		return nil, fmt.Errorf("the certificate that the manager issued: %w", err)
	}
	if err := m.creds.replace(ctx, func(*identity.Credentials) (*identity.Credentials, error) { return creds, nil }); err != nil {
		return nil, err
	}
	m.file.set(func(l *local) {
		l.Joined = res.Node.GetIndex()
		l.keepRemotes(remotes)
		if len(o.Choice.Stated) > 0 {
			l.Choice = o.Choice
		}
	})
	if err := m.creds.useKeys(res.GossipKeys, res.Managers); err != nil {
		return nil, err
	}
	m.clearAuthority()
	m.log.Info("this node is back in its cluster, with a certificate of its new authority", "expires", creds.NotAfter())
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	if !m.await(ctx, res.Node.GetIndex()) {
		return nil, fmt.Errorf("this node is back in the cluster, but has not received its state yet: %w; see `overlayctl cluster status`",
			cmp.Or(ctx.Err(), errGone))
	}
	// The disk may have been copied while this node was offline, so get a certificate for a new key.
	// A second join would be refused, so this waits for an election.
	_, err = peer.Retry(ctx, func() (struct{}, error) { return struct{}{}, m.creds.renew(ctx, true) })
	if err != nil {
		return nil, fmt.Errorf("this node is back in the cluster, but cannot replace its old key: %w; "+
			"`overlayctl cluster ca rotate` on a manager replaces the keys of all nodes", err)
	}
	return res.Node, m.creds.registerKey(ctx)
}

// Leave removes this node from its cluster and deletes its keys. It fails if the node has endpoints or is needed for
// quorum. With force it leaves anyway, even if no manager answers.
func (n *Node) Leave(ctx context.Context, force bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	m, err := n.current()
	if err != nil {
		return err
	}
	if n.IsCopy() {
		m.log.Info("this host was a copy of another one; removed its copied identity, the other host stays a member")
	} else if err := m.resign(ctx, force); err == nil {
		m.awaitDismissal(ctx)
	} else if !force {
		return err
	} else {
		m.log.Warn("left the cluster without an answer from the managers: run `overlayctl node rm --force` on one of them", "error", err)
	}
	if g := m.peers.Gossip(); g != nil {
		if err := g.Leave(time.Second); err != nil {
			m.log.Debug("cannot announce the leave by gossip", "error", err)
		}
	}
	m.leave()
	if !loop.Until(ctx, time.Millisecond, func() bool { return n.member.Load() != m }) { // Run notices
		return ctx.Err()
	}
	return nil
}

func (m *member) resign(ctx context.Context, force bool) error {
	if !force {
		managers := slices.DeleteFunc(m.peers.Replica.Nodes(), func(n *statev1.Node) bool { return !peer.IsManager(n) })
		if len(managers) == 1 && managers[0].Id == m.self.ID {
			return peer.Refusef("this is the last manager, so the cluster's state would be lost: promote another node first")
		}
	}
	if s := m.manager.Server(); s != nil && s.Raft.IsLeader() {
		// The others ignore a node that is no longer a member, so hand leadership over first.
		if err := s.Raft.TransferLeadership(ctx); err != nil {
			m.log.Debug("cannot hand leadership over before leaving", "error", err)
		}
	}
	_, err := m.propose(ctx, manager.RemoveNode(m.self.ID, force))
	select {
	case <-m.gone:
		return nil // the removal arrived as a state change before the response
	default:
		return err
	}
}

func (n *Node) newLocal(o Options) (*local, error) {
	if n.member.Load() != nil {
		return nil, ErrMember
	}
	if err := checkAddresses(o.Addresses); err != nil {
		return nil, invalid("options.advertise", err.Error())
	}
	if err := n.cfg.writable(); err != nil {
		return nil, err
	}
	if err := n.forget(); err != nil { // left by a crash during an earlier attempt
		return nil, err
	}
	name := o.Name
	if name == "" {
		var err error
		name, err = os.Hostname()
		if err != nil {
			return nil, fmt.Errorf("read the host name: %w", err)
		}
		name = plainName(name)
	}
	return &local{
		NodeID: identity.NewID(), Name: name, Addresses: o.Addresses, Choice: o.Choice,
		ControlPort: n.cfg.ControlPort, GossipPort: n.cfg.GossipPort, Machine: machineID(),
	}, nil
}

// plainName derives a node name from the first label of a hostname, replacing invalid characters.
func plainName(host string) string {
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	host = strings.Trim(strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, host), "-")
	if host == "" || manager.LooksLikeID(host) {
		return "node" + host
	}
	return strings.TrimRight(fmt.Sprintf("%.63s", host), "-")
}

// wire returns this node's record for the state.
func (l *local) wire(vxlan uint16, creds *identity.Credentials, role statev1.Role) *statev1.Node {
	n := &statev1.Node{
		Id: l.NodeID, Name: l.Name, Role: role, Availability: statev1.Availability_AVAILABILITY_ACTIVE,
		ControlPort: uint32(l.ControlPort), GossipPort: uint32(l.GossipPort), VxlanPort: uint32(vxlan),
	}
	for _, a := range l.Addresses {
		n.Addresses = append(n.Addresses, a.String())
	}
	if creds != nil {
		n.PublicKey = creds.PublicKey()
	}
	return n
}

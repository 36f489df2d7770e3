package controlplane

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
)

// syncChunk is how many bytes of a snapshot one message has.
const syncChunk = 256 << 10

// maxRequest is the most bytes of a request from another node.
const maxRequest = 64 << 10

// peerKey and shownKey are the context keys of the caller's identity and certificate.
type (
	peerKey  struct{}
	shownKey struct{}
)

// handler serves other nodes. Callers without a certificate can only join, and ask whether a node is a member.
func (m *member) handler() http.Handler {
	limit := connect.WithReadMaxBytes(maxRequest)
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+membershipPath, m.serveMembership)
	mux.HandleFunc("GET "+secretsPath, m.serveSecretsIndex)
	mux.HandleFunc("GET "+doublePath, m.serveDouble)
	mux.Handle(peerv1connect.NewJoinServiceHandler(joinService{m}, limit))
	mux.Handle(m.forMembers(peerv1connect.NewPeerServiceHandler(peerService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewRulesServiceHandler(rulesService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewExplainServiceHandler(explainService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewFiguresServiceHandler(figuresService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewSealServiceHandler(sealService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewCaptureServiceHandler(captureService{m}, limit)))
	mux.Handle(m.forMembers(peerv1connect.NewAuthorityServiceHandler(authorityService{m}, limit)))
	relay := relayServer{m, semaphore.NewWeighted(maxRelayed)}
	mux.Handle(m.forMembers("POST "+relayPath, http.HandlerFunc(relay.relay)))
	mux.Handle(m.forMembers("GET "+journalPath, http.HandlerFunc(relay.journal)))
	return mux
}

// forMembers restricts a service to members, and adds the caller's identity to each request.
func (m *member) forMembers(path string, service http.Handler) (string, http.Handler) {
	return path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS == nil {
			http.Error(w, "TLS is needed", http.StatusForbidden)
			return
		}
		peer, err := identity.Peer(*r.TLS)
		if err == nil {
			err = m.admit(peer, statev1.Role_ROLE_UNSPECIFIED) // again: the node may have been removed after it connected
		}
		if err == nil && r.URL.Path != peerv1connect.PeerServiceRenewProcedure {
			err = inForce(*r.TLS)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		if r.Host != relayedHost {
			m.called(peer.NodeID, r.RemoteAddr)
		}
		ctx := context.WithValue(context.WithValue(r.Context(), peerKey{}, peer), shownKey{}, r.TLS.PeerCertificates[0])
		service.ServeHTTP(w, r.WithContext(ctx))
	})
}

// errOverdue is an answer to other nodes, which recognize it by its text.
var errOverdue = errors.New("the certificate of this node is not valid now: it has to be renewed first, which the node does by itself")

// inForce returns an error if the caller's certificate is not valid now. Such a node can only get a new certificate.
func inForce(cs tls.ConnectionState) error {
	if identity.Overdue(cs) {
		return errOverdue
	}
	return nil
}

// joinService implements overlayd.peer.v1.JoinService.
type joinService struct{ *member }

func (j joinService) Join(ctx context.Context, req *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	s := j.seat.Load()
	if s == nil || s.store.Secrets() == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("this node is not a manager: give the address of a manager"))
	}
	secrets, err := j.secretsNow(ctx, s) // otherwise a token that was just replaced might still work here
	if err != nil {
		return nil, err
	}
	token := identity.Token{Secret: req.TokenSecret}
	role := statev1.Role_ROLE_UNSPECIFIED
	// Always compare both, so that the time reveals nothing.
	worker, mgr := identity.Matches(secrets.WorkerToken, token), identity.Matches(secrets.ManagerToken, token)
	switch {
	case mgr:
		role = statev1.Role_ROLE_MANAGER
	case worker:
		role = statev1.Role_ROLE_WORKER
	default:
		return nil, connect.NewError(connect.CodePermissionDenied, errors.New("the token is not one of this cluster, or was rotated: get the current one by `overlayctl token show` on a manager"))
	}
	if known, needed := max(req.Rules, 1), s.store.Rules(); known < needed { // an old release sends none and knows version 1
		return nil, wireRefusal(Refusal{Kind: statev1.Error_KIND_REFUSED, Message: fmt.Sprintf("the cluster works by version %d of the rules of its state, and overlayd on the host that joins knows version %d: install the release that the other nodes have", needed, known)})
	}
	key, err := identity.RequestKey(req.CertificateRequest)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	node := req.GetNode()
	if node == nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("node: is missing"))
	}
	node.Role, node.PublicKey, node.Availability, node.Joined = role, key, statev1.Availability_AVAILABILITY_ACTIVE, nil
	if old := s.store.Node(node.Id); old != nil { // it comes back: see rejoin
		if node.Availability = old.Availability; old.Role != role {
			return nil, wireRefusal(Refusal{Kind: statev1.Error_KIND_REFUSED, Message: fmt.Sprintf("node %s is a %s of this cluster: use the token for that role", old.Name, roleName(old.Role))})
		}
	}
	res, err := j.route(ctx, &peerv1.ProposeRequest{Command: &statev1.Command{
		Kind: &statev1.Command_AddNode{AddNode: &statev1.AddNode{Node: node}},
	}})
	if err != nil {
		return nil, err
	}
	if err := refusal(res.Result); err != nil {
		return nil, wireRefusal(err)
	}
	authority, err := identity.ParseAuthority(secrets.CaCertificate, secrets.CaKey)
	if err != nil {
		return nil, err
	}
	cert, err := authority.Issue(req.CertificateRequest, node.Id, role, time.Now())
	if err != nil {
		return nil, err
	}
	j.log.Info("a node joined", "name", node.Name, "id", node.Id, "role", roleName(role), "addresses", node.Addresses)
	return &peerv1.JoinResponse{
		Certificate: cert, CaCertificate: secrets.CaCertificate, Node: res.Result.Node,
		GossipKeys: secrets.GossipKeys, Managers: managersToWire(s.managers()), Authorities: authorities(secrets),
	}, nil
}

// managers returns the managers with all their addresses, the preferred one first.
func (s *seat) managers() []manager {
	var out []manager
	for _, n := range s.store.Nodes() {
		if n.Role == statev1.Role_ROLE_MANAGER {
			for _, a := range hostPorts(n, n.ControlPort) {
				out = append(out, manager{ID: n.Id, Address: a})
			}
		}
	}
	return out
}

// peerService implements overlayd.peer.v1.PeerService.
type peerService struct{ *member }

// caller returns the identity in the caller's certificate.
func caller(ctx context.Context) identity.Identity {
	peer, _ := ctx.Value(peerKey{}).(identity.Identity) // set by the handler
	return peer
}

// shown returns the caller's certificate, which is verified.
func shown(ctx context.Context) *x509.Certificate {
	leaf, _ := ctx.Value(shownKey{}).(*x509.Certificate)
	if leaf == nil {
		leaf = new(x509.Certificate) // that of nobody
	}
	return leaf
}

// manager returns the seat of this manager if it takes part in Raft. Otherwise its state gets old, and two such
// managers could forward a request to each other forever.
func (p peerService) manager() (*seat, error) {
	if s := p.working(); s != nil {
		return s, nil
	}
	if p.seat.Load() != nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("this manager takes no part in Raft at the moment"))
	}
	return nil, errNoManager()
}

func errNoManager() error {
	return connect.NewError(connect.CodeUnavailable, errors.New("this node is no manager"))
}

func (p peerService) Propose(ctx context.Context, req *peerv1.ProposeRequest) (*peerv1.ProposeResponse, error) {
	s, err := p.manager()
	if err != nil {
		return nil, err
	}
	peer := caller(ctx)
	if req.Command == nil || req.Command.Kind == nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("command: is missing"))
	}
	if req.Command.GetRemoveEndpoint() != nil && !s.raft.IsLeader() {
		// This manager may not know yet whose endpoint it is.
		if err := p.catchUp(ctx, s); err != nil {
			return nil, err
		}
	}
	// The manager that forwarded the command has checked it, or proposed it itself.
	if !s.wantsVoter(peer.NodeID) || peer.Role != statev1.Role_ROLE_MANAGER {
		if req.Forwarded {
			// A former manager then updates its copy and asks again as a worker.
			return nil, connect.NewError(connect.CodeAborted, errors.New("only managers forward"))
		}
		if err := s.allowed(peer.NodeID, req.Command); err != nil && !s.adopts(shown(ctx), peer.NodeID, req.Command) {
			return nil, connect.NewError(connect.CodePermissionDenied, err)
		}
	}
	return p.route(ctx, req)
}

// catchUp waits until this manager's state has every change that was acknowledged before the call.
func (m *member) catchUp(ctx context.Context, s *seat) error {
	index, err := m.readIndex(ctx, false)
	for err == nil && s.store.Index() < index {
		select {
		case <-time.After(2 * time.Millisecond):
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		return unavailable(err)
	}
	return nil
}

// allowed checks whether a worker may propose a command.
func (s *seat) allowed(id string, c *statev1.Command) error {
	own := func(node string) error {
		if node == id {
			return nil
		}
		return errors.New("a worker may only change what is its own: run this on that node, or on a manager")
	}
	switch k := c.Kind.(type) {
	case *statev1.Command_CreateNetwork, *statev1.Command_UpdateNetwork, *statev1.Command_RemoveNetwork:
		return nil
	case *statev1.Command_AddEndpoint:
		return own(k.AddEndpoint.GetNode())
	case *statev1.Command_ConfirmEndpoint:
		return own(k.ConfirmEndpoint.GetNode())
	case *statev1.Command_RemoveEndpoint:
		if e := s.store.Endpoint(k.RemoveEndpoint.GetId()); e != nil {
			return own(e.Node)
		}
		return nil
	case *statev1.Command_UpdateEndpoint:
		return own(s.store.Endpoint(k.UpdateEndpoint.GetId()).GetNode())
	case *statev1.Command_RemoveNode:
		return own(k.RemoveNode.GetId())
	case *statev1.Command_UpdateNode:
		if u := k.UpdateNode; proto.Equal(u, &statev1.UpdateNode{Id: u.GetId(), Addresses: u.GetAddresses()}) {
			return own(u.GetId()) // each node decides on its own addresses
		}
	}
	return fmt.Errorf("only managers may do this: run it on a manager, such as %s", s.store.Node(s.member.local.NodeID).GetName())
}

func (p peerService) ReadIndex(ctx context.Context, req *peerv1.ReadIndexRequest) (*peerv1.ReadIndexResponse, error) {
	if _, err := p.manager(); err != nil {
		return nil, err
	}
	index, err := p.readIndex(ctx, req.Forwarded)
	if err != nil {
		return nil, unavailable(err)
	}
	return &peerv1.ReadIndexResponse{Index: index}, nil
}

func (p peerService) Sync(_ context.Context, req *peerv1.SyncRequest, stream *connect.ServerStream[peerv1.SyncResponse]) error {
	s, err := p.manager()
	if err != nil {
		return err
	}
	// A manager that lags would take the caller back to an older state. Only the leader knows whether the managers
	// went back on purpose, as to a backup.
	if s.store.Index() < req.Since && !s.raft.IsLeader() {
		return connect.NewError(connect.CodeUnavailable, fmt.Errorf("this manager is at index %d, and behind the caller's %d", s.store.Index(), req.Since))
	}
	if batches, ok := s.store.Since(req.Since); ok && !req.Whole {
		for _, b := range batches {
			if err := stream.Send(&peerv1.SyncResponse{Batch: b}); err != nil {
				return err
			}
		}
		return nil
	}
	w := bufio.NewWriterSize(chunks{stream}, syncChunk) // the parts of a snapshot are small
	if _, err := s.store.PublicSnapshot().WriteTo(w); err != nil {
		return err
	}
	return w.Flush()
}

// chunks is a writer that sends messages.
type chunks struct {
	stream *connect.ServerStream[peerv1.SyncResponse]
}

func (c chunks) Write(b []byte) (int, error) {
	n := 0
	for part := range slices.Chunk(b, syncChunk) {
		if err := c.stream.Send(&peerv1.SyncResponse{Snapshot: bytes.Clone(part)}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

func (p peerService) Renew(ctx context.Context, req *peerv1.RenewRequest) (*peerv1.RenewResponse, error) {
	s, err := p.manager()
	if err != nil {
		return nil, err
	}
	if err := p.catchUp(ctx, s); err != nil { // otherwise a removed node might get a certificate here
		return nil, err
	}
	if _, err := p.secretsNow(ctx, s); err != nil { // otherwise the certificate might be of the former authority
		return nil, err
	}
	cert, ca, err := s.renew(caller(ctx).NodeID, shown(ctx).RawSubjectPublicKeyInfo, req.CertificateRequest)
	if err != nil {
		return nil, err
	}
	return &peerv1.RenewResponse{Certificate: cert, CaCertificate: ca}, nil
}

// renew issues a certificate for a member's present role. It is for the key in the state, or for another one if the
// caller has proven that it has that key.
func (s *seat) renew(id string, proven, csr []byte) (cert, ca []byte, err error) {
	n, secrets := s.store.Node(id), s.store.Secrets()
	if n == nil || secrets == nil {
		return nil, nil, connect.NewError(connect.CodePermissionDenied, fmt.Errorf("node %s is not a member of the cluster", id))
	}
	key, err := identity.RequestKey(csr)
	if err != nil {
		return nil, nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if !bytes.Equal(key, n.PublicKey) && (s.store.Rules() < successionRules || !bytes.Equal(proven, n.PublicKey)) {
		return nil, nil, connect.NewError(connect.CodePermissionDenied, errors.New("the certificate request is for another key than the one that the node joined with"))
	}
	authority, err := identity.ParseAuthority(secrets.CaCertificate, secrets.CaKey)
	if err != nil {
		return nil, nil, err
	}
	cert, err = authority.Issue(csr, id, n.Role, time.Now())
	return cert, secrets.CaCertificate, err
}

func (p peerService) GetKeys(_ context.Context, req *peerv1.GetKeysRequest) (*peerv1.GetKeysResponse, error) {
	s, err := p.manager()
	if err != nil {
		return nil, err
	}
	secrets := s.store.Secrets()
	if secrets == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("this manager has no state yet"))
	}
	if secrets.Index < req.Index && !s.raft.IsLeader() { // as in Sync
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("this manager does not know the newest keys yet"))
	}
	return s.keys(secrets), nil
}

// keys returns the part of the secrets that every node may have.
func (s *seat) keys(secrets *statev1.Secrets) *peerv1.GetKeysResponse {
	return &peerv1.GetKeysResponse{
		GossipKeys: secrets.GossipKeys, Managers: managersToWire(s.managers()), Authorities: authorities(secrets), Index: secrets.Index,
	}
}

// wireRefusal turns a refusal into an error of the API, with the right code.
func wireRefusal(err error) error {
	r, ok := errors.AsType[Refusal](err)
	if !ok {
		return err
	}
	code := connect.CodeFailedPrecondition
	switch r.Kind {
	case statev1.Error_KIND_INVALID:
		code = connect.CodeInvalidArgument
	case statev1.Error_KIND_NOT_FOUND:
		code = connect.CodeNotFound
	case statev1.Error_KIND_EXISTS:
		code = connect.CodeAlreadyExists
	case statev1.Error_KIND_EXHAUSTED:
		code = connect.CodeResourceExhausted
	}
	ce := connect.NewError(code, err)
	if detail, err := connect.NewErrorDetail(&statev1.Error{Kind: r.Kind, Field: r.Field, Message: r.Message}); err == nil { // it fails for no text of the state
		ce.AddDetail(detail)
	}
	return ce
}

// fromWire returns the Refusal in an error of another node, or else the error itself.
func fromWire(err error) error {
	ce, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	for _, d := range ce.Details() {
		if m, derr := d.Value(); derr == nil {
			if r, ok := m.(*statev1.Error); ok {
				return refused(r)
			}
		}
	}
	return err
}

// roleName returns the name of a role for people.
func roleName(r statev1.Role) string {
	switch r {
	case statev1.Role_ROLE_MANAGER:
		return "manager"
	case statev1.Role_ROLE_WORKER:
		return "worker"
	}
	return "unknown"
}

// control returns the address of this node's control port for other nodes.
func (l *local) control() string {
	return netip.AddrPortFrom(l.Addresses[0], l.ControlPort).String()
}

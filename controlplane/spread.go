package controlplane

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/state"
)

const (
	// syncEvery is how often a worker asks a manager whether it has missed a change.
	syncEvery = 30 * time.Second
	// syncPause is the least time between two such requests.
	syncPause = 100 * time.Millisecond
	// askEvery and maxAsks limit the requests that packets cause: see Ask.
	askEvery = 250 * time.Millisecond
	maxAsks  = 50
	// syncTime limits one request, whose answer may be the whole state. Pings detect a dead connection earlier.
	syncTime = 2 * time.Minute
	// wholeEvery is the least time between two fetches of the whole state because copies differ.
	wholeEvery = time.Minute
	// maxStrangers is how many little-known nodes are asked.
	maxStrangers = 3
	// saveAgain is the wait after a failed write of the copy.
	saveAgain = 10 * time.Second
	// aheadFor is how long the copy of a manager may be ahead of Raft before this node checks why.
	aheadFor = time.Second
	// saveEvery is the least time between two writes of the copy to disk.
	saveEvery = 2 * time.Second
)

// errSigner means that this node does not know the signer of a gossip message as a manager.
var errSigner = errors.New("its signer is no manager that this node knows")

// spread applies a batch from Raft to this manager's copy. The leader also sends it to the other nodes.
func (m *member) spread(b *statev1.Batch, s *seat) {
	replayed := m.node.replica.Index() >= b.Index // Raft reads its log again after a start
	if err := m.apply(b); err != nil {
		// The copy is older than the log that Raft replays, or has another history.
		if err = m.reload(s.store); err != nil {
			m.log.Error("cannot update the local copy of the state from Raft", "error", err)
		}
	}
	g := m.gossip.Load()
	if g == nil || replayed || m.seat.Load() != s || !s.raft.IsLeader() {
		return
	}
	if slices.ContainsFunc(b.Deltas, func(d *statev1.Delta) bool { return d.Node != nil || d.RemovedNode != "" }) {
		poke(s.nodes)
	}
	if err := s.announce(g, b); err != nil {
		// The batch is too large, or there are too many. Announce that there is a change, so that the others ask for
		// it.
		if err := g.Announce(); err != nil {
			m.log.Debug("cannot announce a change by gossip; the others will notice it later", "index", b.Index, "error", err)
		}
	}
}

func (s *seat) announce(g *gossip.Gossip, b *statev1.Batch) error {
	s.batchMu.Lock()
	defer s.batchMu.Unlock()
	data, err := proto.Marshal(b)
	if err != nil {
		return err
	}
	creds := s.member.creds.Load()
	signature, err := creds.Sign(data)
	if err != nil {
		return err
	}
	message, err := proto.Marshal(&statev1.SignedBatch{Batch: data, Signer: creds.NodeID(), Signature: signature})
	if err != nil {
		return err
	}
	return g.Broadcast(message)
}

// deliver handles a message of the gossip, which is only a transport: it drops whatever no manager has signed. It
// reports whether to pass the message on.
func (m *member) deliver(message []byte) (spread bool) {
	b, err := m.verify(message)
	if errors.Is(err, errSigner) {
		poke(m.behind) // this copy may not know that manager yet
		m.log.Debug("dropped a gossip message", "error", err)
		return false
	}
	if err != nil {
		m.log.Warn("dropped a gossip message", "error", err)
		return false
	}
	switch err := m.apply(b); {
	case errors.Is(err, state.ErrDiverged):
		m.differs.Store(true)
		poke(m.behind)
	case errors.Is(err, state.ErrGap):
		m.early.add(b)
		m.lacks(b.Index)
		m.relay.want(b.Index, "")
	case m.foreign.Load() != nil:
		poke(m.behind) // another release may understand it
	case err != nil:
		m.log.Warn("dropped a gossip message", "error", err)
		return false
	}
	// The copy may have had the batch already, from Raft or from a manager. Other nodes still depend on this one.
	return m.journal.add(b.Previous, b.Index, message)
}

// onBehind handles the report of another node that it has a newer copy, or a different one with the same index.
func (m *member) onBehind(node string, theirs gossip.Digest) {
	index, sum := m.node.replica.Position()
	switch {
	case theirs.Index > index:
		m.lacks(theirs.Index)
		m.relay.want(theirs.Index, node)
	case theirs.Index == index && theirs.Sum != sum:
		m.differs.Store(true)
		poke(m.behind)
	}
}

func (m *member) verify(message []byte) (*statev1.Batch, error) {
	signed := new(statev1.SignedBatch)
	if err := proto.Unmarshal(message, signed); err != nil {
		return nil, fmt.Errorf("it cannot be decoded: %w", err)
	}
	signer := m.node.replica.Node(signed.Signer)
	if signer == nil || signer.Role != statev1.Role_ROLE_MANAGER {
		return nil, fmt.Errorf("%w: %q", errSigner, signed.Signer)
	}
	if err := identity.VerifySignature(signer.PublicKey, signed.Batch, signed.Signature); err != nil {
		return nil, fmt.Errorf("%w, or has another key: the signature in the name of %s: %w", errSigner, signer.Name, err)
	}
	b := new(statev1.Batch)
	if err := proto.Unmarshal(signed.Batch, b); err != nil {
		return nil, fmt.Errorf("the batch cannot be decoded: %w", err)
	}
	if b.ClusterId != m.local.ClusterID {
		return nil, fmt.Errorf("it is of cluster %s", b.ClusterId)
	}
	return b, nil
}

// apply applies a batch to the copy, and then those that waited for it.
func (m *member) apply(b *statev1.Batch) error {
	var err error
	m.node.hub.change(false, func() (uint64, []*statev1.Delta) {
		var deltas []*statev1.Delta
		var applied bool
		if applied, err = m.node.replica.Apply(b); applied {
			deltas = b.Deltas
		}
		for applied {
			next := m.early.next(m.node.replica.Index())
			if next == nil {
				break
			}
			var bad error
			if applied, bad = m.node.replica.Apply(next); bad != nil {
				m.log.Warn("dropped a gossip message", "error", bad)
			} else if applied {
				deltas = slices.Concat(deltas, next.Deltas)
			}
		}
		return m.node.replica.Index(), deltas
	})
	m.understand(err)
	if err == nil {
		m.changed()
	}
	if s := m.working(); s != nil && m.node.replica.Index() > s.store.Index() && m.ahead.CompareAndSwap(false, true) {
		// Raft catches up in a moment, unless the managers went back to an older state.
		time.AfterFunc(aheadFor, func() {
			m.ahead.Store(false)
			poke(m.behind)
		})
	}
	return err
}

// understand notes whether this node could apply a change to its copy. err is the result.
func (m *member) understand(err error) {
	_, newer := errors.AsType[*state.VersionError](err)
	switch {
	case err == nil:
		m.foreign.Store(nil)
	case (newer || errors.Is(err, state.ErrUnknown)) && m.foreign.Swap(&err) == nil:
		m.log.Error("cannot apply a change from the managers; forwarding continues with the last known state", "error", err)
	}
}

// changed wakes the loops that depend on the copy.
func (m *member) changed() {
	poke(m.role)
	poke(m.moved)
	poke(m.calledAt)
	poke(m.nodesAt)
	poke(m.unsaved)
}

// reload replaces the copy with the Raft store of this manager, unless the store is older. Raft replays its log after
// a start, and meanwhile the copy must keep what is forwarded already.
func (m *member) reload(s *state.Store) error {
	if s.ClusterID() == "" || s.Index() < m.node.replica.Index() {
		return nil
	}
	return m.mirror(s)
}

// mirror replaces the copy with a store.
func (m *member) mirror(s *state.Store) error {
	return m.replace(func() ([]*statev1.Delta, error) { return m.node.replica.Adopt(s) })
}

// load replaces the copy with a snapshot.
func (m *member) load(r io.Reader) error {
	return m.replace(func() ([]*statev1.Delta, error) { return m.node.replica.Load(bufio.NewReader(r)) })
}

// replace runs f, which replaces the copy and returns the differences. Nobody can watch or change the copy meanwhile.
func (m *member) replace(f func() ([]*statev1.Delta, error)) error {
	var err error
	m.node.hub.change(true, func() (uint64, []*statev1.Delta) {
		var deltas []*statev1.Delta
		if deltas, err = f(); err == nil {
			// Their batches may have another history.
			m.early.forget()
			m.journal.forget()
		}
		return m.node.replica.Index(), deltas
	})
	m.understand(err)
	if err == nil {
		m.changed()
	}
	return err
}

// syncLoop keeps a worker's copy up to date by asking the managers. A manager uses it while it knows no leader, and
// otherwise relies on Raft.
func (m *member) syncLoop(ctx context.Context) error {
	for {
		select {
		case <-m.behind:
		case <-time.After(jitter(syncEvery)):
		case <-ctx.Done():
			return nil
		}
		if s := m.working(); s != nil {
			if leader, _ := s.raft.Leader(); leader != "" {
				m.align(ctx, s)
				m.confirm()
				continue
			}
		}
		err := m.sync(ctx)
		m.estrange(err)
		if err == nil {
			m.confirm()
		} else if ctx.Err() == nil {
			m.log.Debug("cannot ask the managers for changes", "error", err)
			m.relay.want(m.node.replica.Index()+1, "")
			if m.removed(ctx) {
				m.log.Warn("this node was removed from the cluster while it was away; deleting its keys, and no longer forwarding for the cluster")
				m.leave()
				return nil
			}
		}
		select {
		case <-time.After(syncPause):
		case <-ctx.Done():
			return nil
		}
	}
}

func (m *member) confirm() {
	now := time.Now()
	m.confirmed.Store(&now)
}

// align replaces the copy of this manager if it has changes that the managers did not agree on. That happens when the
// managers went back, as after the disk of one was put back to an older state.
func (m *member) align(ctx context.Context, s *seat) {
	differs := m.differs.Swap(false)
	index, sum := m.node.replica.Position()
	if index <= s.store.Index() && !differs || m.catchUp(ctx, s) != nil {
		return
	}
	// The store now has everything that was agreed on when the copy was read.
	at, agreed := s.store.Position()
	if index < at || index == at && sum == agreed {
		return
	}
	m.log.Warn("the local copy of the state has changes that the managers did not agree on; replacing it", "index", index, "agreed", at)
	if err := m.mirror(s.store); err != nil {
		m.log.Error("cannot replace the copy of the state", "error", err)
	}
}

// Ask requests missing changes from a manager, without waiting for the answer. It is called for packets of unknown
// endpoints. Anybody can send such packets, so it makes at most maxAsks requests at once, and then one in each
// askEvery.
func (n *Node) Ask() {
	if m := n.member.Load(); m != nil && len(m.behind) == 0 && m.asks.take(time.Now()) {
		poke(m.behind)
	}
}

// asks limits how often Ask makes a request.
type asks struct {
	mu   sync.Mutex
	full time.Time // when maxAsks requests are possible again
}

func (a *asks) take(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.full.Before(now) {
		a.full = now
	}
	if a.full.Sub(now) > (maxAsks-1)*askEvery {
		return false
	}
	a.full = a.full.Add(askEvery)
	return true
}

// jitter varies an interval, so that many nodes do not act at the same moment.
func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// sync asks one manager for every change that this node's copy lacks.
func (m *member) sync(ctx context.Context) error {
	// If copies with the same index differ, one of them is wrong. The whole state is expensive to fetch, and any node
	// can claim a difference, so wholeEvery limits that. A node that cannot apply a change may still be able to load
	// the whole state.
	differs := m.differs.Swap(false)
	whole := (differs || m.foreign.Load() != nil) && time.Since(m.wholeAt) > wholeEvery
	if whole {
		m.wholeAt = time.Now()
	}
	if whole && differs {
		m.log.Warn("the local copy of the state differs from another node's; fetching it again")
	}
	ask := func(ctx context.Context, p peerv1connect.PeerServiceClient) error {
		return fetchChanges(ctx, m, p, whole)
	}
	err := m.askManagers(ctx, syncTime, ask)
	if err == nil || !isTransient(err) {
		return err
	}
	for left := m.strangers(); len(left) > 0; {
		soon, cancel := context.WithTimeout(ctx, callTimeout)
		c, derr := m.node.cfg.Simulation.network().ConnectAny(soon, left, m.creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER}), protocolAPI)
		cancel()
		if derr != nil {
			break
		}
		at := c.RemoteAddr().String()
		_ = c.Close() // this connection was only to find out who is there
		if serr := m.askOne(ctx, manager{Address: at}, syncTime, ask); serr == nil {
			m.log.Info("no known manager answers; using another one", "manager", at)
			return nil
		}
		i := slices.Index(left, at)
		if i < 0 {
			break
		}
		left = slices.Delete(left, i, i+1)
	}
	for _, x := range m.askAround(ctx) {
		if serr := m.askOne(ctx, x, syncTime, ask); serr == nil {
			m.log.Info("no known manager answers; another node knew this one", "manager", x.Address)
			return nil
		}
	}
	return err
}

// fetchChanges updates the copy from one manager. whole asks for a snapshot even if batches would do.
func fetchChanges(ctx context.Context, m *member, p peerv1connect.PeerServiceClient, whole bool) error {
	stream, err := p.Sync(ctx, &peerv1.SyncRequest{Since: m.node.replica.Index(), Whole: whole})
	if err != nil {
		return err
	}
	defer stream.Close()
	var snapshot bytes.Buffer // load it only when it is complete: loading blocks others
	for stream.Receive() {
		switch msg := stream.Msg(); {
		case msg.Batch != nil:
			if msg.Batch.ClusterId != m.local.ClusterID {
				return fmt.Errorf("the batch is of cluster %s", msg.Batch.ClusterId)
			}
			if err := m.apply(msg.Batch); err != nil {
				return err
			}
		default:
			snapshot.Write(msg.Snapshot)
		}
	}
	if err := stream.Err(); err != nil || snapshot.Len() == 0 {
		return err
	}
	return m.load(&snapshot)
}

// askAround asks some workers for the addresses of the managers. While this host was off, all managers may have been
// replaced or moved. A manager proves its identity, whoever named it.
func (m *member) askAround(ctx context.Context) []manager {
	var others []*statev1.Node
	for _, n := range m.node.replica.Nodes() {
		if n.Role != statev1.Role_ROLE_MANAGER && n.Id != m.local.NodeID {
			others = append(others, n)
		}
	}
	known := map[string]bool{}
	for _, x := range m.managers() {
		for _, at := range m.reached(x) {
			known[at] = true
		}
	}
	var out []manager
	for _, n := range some(others) {
		err := m.askNode(ctx, n, rulesTime, func(ctx context.Context, p peerv1connect.RulesServiceClient) error {
			res, err := p.GetManagers(ctx, &peerv1.GetManagersRequest{})
			for _, x := range managersFromWire(res.GetManagers()) {
				if !known[x.Address] && len(out) < maxStrangers*maxStrangers {
					known[x.Address] = true
					out = append(out, manager{Address: x.Address}) // any manager at this address will do
				}
			}
			return err
		})
		if err != nil {
			m.log.Debug("cannot ask a node where the managers are", "peer", n.Name, "error", err)
		}
	}
	return out
}

// strangers returns addresses where unknown managers may be. If the cluster was made anew from a backup at another
// address, its manager is known to the gossip but not to any copy. strangers assumes that it has the same control
// port as this node. It also returns the addresses at which gossip reaches known nodes and that the copy does not
// have, and those of workers, because a manager may have exchanged addresses with one. All of them have to prove that
// they are managers.
func (m *member) strangers() []string {
	g := m.gossip.Load()
	if g == nil {
		return nil
	}
	var out, moved []string
	for _, x := range g.Members() {
		if x.State == gossip.Alive && x.NodeID != m.local.NodeID && !slices.Contains(state.Addresses(m.node.replica.Node(x.NodeID)), x.Addr.Addr().Unmap()) {
			out = append(out, netip.AddrPortFrom(x.Addr.Addr().Unmap(), m.local.ControlPort).String())
		}
	}
	if m.seat.Load() == nil { // otherwise this node itself might answer
		for _, n := range m.node.replica.Nodes() {
			if n.Role == statev1.Role_ROLE_MANAGER {
				continue
			}
			if at := hostPort(n, n.ControlPort); at != "" && n.Id != m.local.NodeID {
				moved = append(moved, at)
			}
		}
	}
	out = some(out)
	if m.seat.Load() == nil && m.node.replica.Node(m.local.NodeID).GetRole() != statev1.Role_ROLE_MANAGER {
		// A manager may have taken this node's address already, in the last change that arrived here.
		for _, a := range m.addresses() {
			out = append(out, netip.AddrPortFrom(a, m.local.ControlPort).String())
		}
	}
	return slices.Concat(out, some(moved))
}

// some returns maxStrangers random elements of list.
func some[T any](list []T) []T {
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), maxStrangers)]
}

// copyLoop writes the copy to disk after changes, so that the daemon can forward right after its next start.
func (m *member) copyLoop(ctx context.Context) error {
	for {
		select {
		case <-m.unsaved:
		case <-ctx.Done():
			return nil
		}
		if err := m.node.saveCopy(false); err == nil {
			m.noCopy.Store(nil)
		} else {
			if m.noCopy.Swap(&err) == nil {
				m.log.Warn("cannot save the local copy of the state; after a restart this node needs a manager before it forwards", "error", err)
			}
			time.AfterFunc(saveAgain, func() { poke(m.unsaved) })
		}
		select {
		case <-time.After(saveEvery):
		case <-ctx.Done():
			select {
			case <-m.unsaved:
				return m.node.saveCopy(false)
			default:
				return nil
			}
		}
	}
}

// SaveReplica writes the replica to disk and waits for the disk, unless the file is up to date. After a crash, the next
// start sees at least what Tables showed before the call. Outside a cluster it does nothing.
func (n *Node) SaveReplica() error { return n.saveCopy(true) }

func (n *Node) saveCopy(wait bool) error {
	n.saveMu.Lock()
	defer n.saveMu.Unlock()
	var at gossip.Digest
	at.Index, at.Sum = n.replica.Position() // read first: the file may be newer than this, never older
	if at.Index == 0 || at == n.synced {
		return nil
	}
	// The loop does not wait for the disk: the checksum reveals damage, and a manager has everything.
	write := durable.WriteSoon
	if wait {
		write = durable.Write
	}
	n.synced = gossip.Digest{}
	err := write(n.cfg.copyFile(), func(w io.Writer) error {
		_, err := n.replica.WriteTo(w)
		return err
	})
	if err == nil && wait {
		n.synced = at
	}
	return err
}

// ReadCopy returns the copy of the state in a data directory, and changes nothing there. The copy is empty if there is
// no file.
func ReadCopy(dir string) (*state.Replica, error) {
	n := &Node{cfg: Config{Dir: dir}, replica: state.NewReplica()}
	return n.replica, n.loadCopy()
}

func (n *Node) loadCopy() error {
	f, err := os.Open(n.cfg.copyFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err = n.replica.Load(bufio.NewReader(f)); err != nil {
		return fmt.Errorf("%s: %w", n.cfg.copyFile(), err)
	}
	return nil
}

// openGossip starts the gossip of this membership.
func (m *member) openGossip() (*gossip.Gossip, error) {
	m.localMu.Lock()
	keys := m.local.GossipKeys
	m.localMu.Unlock()
	m.advertised = m.addresses()[0]
	bind, transport, timing, err := m.node.cfg.Simulation.gossip(m.gossipBind, netip.AddrPortFrom(m.advertised, m.local.GossipPort))
	if err != nil {
		return nil, err
	}
	return gossip.New(gossip.Config{
		NodeID: m.local.NodeID, Cluster: m.local.ClusterID,
		Bind:       bind,
		Transport:  transport,
		Timing:     timing,
		Advertise:  netip.AddrPortFrom(m.advertised, m.local.GossipPort),
		Addresses:  m.gossipsAt,
		Keys:       keys,
		PacketSize: m.node.gossipPayload,
		Deliver:    m.deliver,
		State:      m.digest,
		Behind:     m.onBehind,
		Events: func(e gossip.Event) {
			m.log.Info("gossip", "peer", e.NodeID, "event", e.Kind)
		},
		Conflict: m.onConflict,
		Rejoin:   m.gossipManagers,
		Log:      m.log,
	})
}

// meet joins the gossip of the managers as soon as this node knows their addresses.
func (m *member) meet(ctx context.Context) error {
	for {
		if g, to := m.gossip.Load(), m.gossipManagers(); g != nil && len(to) > 0 {
			m.meeting.Go(func() { // takes 10 s if nobody answers, unless the gossip is closed
				if _, err := g.Join(to); err != nil && ctx.Err() == nil {
					m.log.Debug("cannot reach some managers by gossip yet", "error", err)
				}
			})
			break
		}
		select {
		case <-m.nodesAt:
		case <-ctx.Done():
			return nil
		}
	}
	<-ctx.Done() // from here on the gossip finds lost managers by itself
	return nil
}

// digest describes this node's copy for the gossip.
func (m *member) digest() gossip.Digest {
	index, sum := m.node.replica.Position()
	return gossip.Digest{Index: index, Sum: sum}
}

// gossipManagers returns the gossip addresses of the managers. A manager that is alone calls other nodes as well:
// after a restore at another address they do not know it. So does a worker that hears no manager.
func (m *member) gossipManagers() []netip.AddrPort {
	alone, worker := true, m.seat.Load() == nil
	for id, alive := range m.node.Alive() {
		if alive && id != m.local.NodeID && (!worker || m.node.replica.Node(id).GetRole() == statev1.Role_ROLE_MANAGER) {
			alone = false
			break
		}
	}
	var managers, others []netip.AddrPort
	for _, n := range m.node.replica.Nodes() {
		if n.Id == m.local.NodeID {
			continue
		}
		a, err := netip.ParseAddrPort(hostPort(n, n.GossipPort))
		switch {
		case err != nil:
		case n.Role == statev1.Role_ROLE_MANAGER:
			managers = append(managers, a)
		case alone:
			others = append(others, a)
		}
	}
	return append(managers, some(others)...)
}

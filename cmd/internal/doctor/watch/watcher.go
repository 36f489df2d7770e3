package watch

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Config says what to watch.
type Config struct {
	Containers []*facts.Namespace
	// Focus is a container whose name servers are tested if it stays quiet. It may be nil.
	Focus *facts.Namespace
	// Isolated says that the focus is not meant to resolve outside names, which is what that test asks for.
	Isolated bool
	// Starts, if set, finds further containers during the window.
	Starts *scan.Starts
	// Expected says that a container is about to start, or that clients may ask for one that has stopped.
	Expected bool
	// Host, if set, is watched for attempts from elsewhere on the devices Uplinks.
	Host    *facts.Namespace
	Uplinks []int
	// Untraced, if set, is why no BPF program may trace the kernel.
	Untraced string
}

// Watcher watches the attempts of some containers.
type Watcher struct {
	cfg     Config
	began   time.Time
	taps    []*tap
	epoll   int
	byFD    map[int32]*tap
	calls   *kerneldrops.CallTracer // nil = no container needs it, or it is not available
	failed  []kerneldrops.FailedCall
	unsent  []netip.Addr // the name servers of the focus to which its test could not be sent
	skipped []string

	started    []*facts.Namespace
	nextSearch time.Time
}

// Begin starts to watch. It leaves out a container that it cannot watch, and fails if that is the focus. The caller must call Close.
func Begin(cfg Config) (*Watcher, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create an epoll instance: %w", err)
	}
	w := &Watcher{cfg: cfg, epoll: epoll, byFD: map[int32]*tap{}}
	namespaces := cfg.Containers
	if cfg.Host != nil {
		namespaces = append(slices.Clone(namespaces), cfg.Host)
	}
	var (
		unwatched []string
		firstErr  error
	)
	for _, n := range namespaces {
		err := w.add(n)
		if err != nil && n == cfg.Focus {
			w.Close()
			return nil, fmt.Errorf("cannot watch %s: %w", n.Title(), err)
		}
		if err != nil && scan.Exists(n) {
			unwatched, firstErr = append(unwatched, n.Title()), cmp.Or(firstErr, err)
		}
		w.poll() // a busy container fills its sockets meanwhile
	}
	if firstErr != nil {
		w.skipped = append(w.skipped, fmt.Sprintf("the attempts of %s: %v", printable.List(unwatched), firstErr))
	}
	if slices.ContainsFunc(w.taps, func(t *tap) bool { return t.mayRefuse }) {
		w.traceCalls()
	}
	w.began = time.Now()
	return w, nil
}

func (w *Watcher) add(n *facts.Namespace) error {
	own := map[netip.Addr]bool{}
	var devices []int
	for _, l := range n.Links {
		for _, p := range l.Addresses {
			own[p.Addr()] = true
		}
		if l.Up && l.Master == 0 { // a bridge or bond has the packets of its ports
			devices = append(devices, l.Index)
		}
	}
	t := &tap{namespace: n, ledger: newLedger(func(a netip.Addr) bool { return own[a] }), sides: map[side]int{}}
	if n == w.cfg.Host {
		devices, t.ledger.onlyInbound = w.cfg.Uplinks, true
	}
	if n.Changing { // it may still get devices and addresses
		devices, t.ledger.owns = []int{allDevices}, func(netip.Addr) bool { return true }
	}
	err := scan.Enter(n, func() error {
		t.mayRefuse = n.Role == facts.Container && mayRefuse(n)
		return t.open(devices)
	})
	for _, fd := range t.sockets {
		w.byFD[int32(fd)] = t
		readable := &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}
		err = cmp.Or(err, unix.EpollCtl(w.epoll, unix.EPOLL_CTL_ADD, fd, readable))
	}
	if err != nil {
		for _, fd := range t.sockets {
			unix.Close(fd)
		}
		return err
	}
	w.taps = append(w.taps, t)
	return nil
}

func (w *Watcher) traceCalls() {
	why := w.cfg.Untraced
	if why == "" {
		var err error
		w.calls, err = kerneldrops.OpenCalls()
		if err == nil {
			return
		}
		why = err.Error()
	}
	w.skipped = append(w.skipped, "the attempts for which a container has no route: "+why)
}

// Skipped returns what the watcher cannot see, each with the reason.
func (w *Watcher) Skipped() []string { return w.skipped }

// Run watches for a time, and then until the last attempts can be judged. It returns early if ctx ends.
func (w *Watcher) Run(ctx context.Context, window time.Duration) {
	isContainer := func(t *tap) bool { return t.namespace.Role == facts.Container }
	if !slices.ContainsFunc(w.taps, isContainer) && !w.cfg.Expected {
		return
	}
	w.until(ctx, func(now time.Time) bool { return now.Sub(w.began) >= window })
	w.cfg.Starts = nil
	w.finishCalls()
	for _, fd := range w.testIfQuiet() {
		defer unix.Close(fd)
	}
	for _, t := range w.taps {
		t.ledger.closing = !t.tested // a forwarder in the container passes the test on
	}
	end := time.Now().Add(2 * patience)
	w.until(ctx, func(now time.Time) bool {
		return now.After(end) || !slices.ContainsFunc(w.taps, func(t *tap) bool { return t.ledger.waits(now) })
	})
	for _, t := range w.taps {
		t.ledger.finish(time.Now())
	}
}

func (w *Watcher) finishCalls() {
	if w.calls != nil {
		w.failed, w.calls = w.calls.Finish(), nil
	}
}

// until reads the sockets until done is true.
func (w *Watcher) until(ctx context.Context, done func(now time.Time) bool) {
	const (
		tick = 50 * time.Millisecond
		// rest lets packets gather, so that a busy host wakes the watcher less often.
		rest = 5 * time.Millisecond
	)
	renewed, checked := time.Now(), time.Time{}
	for loop.Sleep(ctx, rest) {
		w.addStarted(time.Now())
		w.poll()
		now := time.Now()
		if now.Sub(checked) >= tick {
			if done(now) {
				return
			}
			checked = now
		}
		if now.Sub(renewed) >= time.Second {
			for _, t := range w.taps {
				t.renew(now)
				w.poll()
			}
			renewed = time.Now()
		}
	}
}

func (w *Watcher) poll() {
	var (
		events [512]unix.EpollEvent
		buf    [snapLen]byte
	)
	n, _ := unix.EpollWait(w.epoll, events[:], 0) // the caller polls again
	for _, e := range events[:max(n, 0)] {
		w.byFD[e.Fd].read(int(e.Fd), buf[:], time.Now())
	}
}

// testIfQuiet queries the name servers of the focus if it has had no attempts with others. It returns the sockets.
func (w *Watcher) testIfQuiet() (sockets []int) {
	focus := w.cfg.Focus
	i := slices.IndexFunc(w.taps, func(t *tap) bool { return t.namespace == focus })
	if i < 0 || !w.isQuiet(w.taps[i]) || !scan.Exists(focus) {
		return nil
	}
	w.taps[i].tested = true
	if w.cfg.Isolated {
		return nil
	}
	servers := resolver.Client{Path: focus.Path}.Config().Servers
	_ = scan.Enter(focus, func() error { // the container may have stopped
		for _, text := range servers {
			server, err := netip.ParseAddr(text)
			if err != nil {
				continue
			}
			server = server.WithZone("").Unmap()
			fd, err := askForRoot(server)
			if fd >= 0 {
				sockets = append(sockets, fd)
			}
			if err != nil {
				w.unsent = append(w.unsent, server)
			}
		}
		return nil
	})
	return sockets
}

// isQuiet reports whether a container has had no attempts, except with itself.
func (w *Watcher) isQuiet(t *tap) bool {
	withOthers := func(who pair) bool { return who.protocol == facts.DNS || !who.server.Addr().IsLoopback() }
	for _, r := range t.ledger.requests {
		if withOthers(r.pair) {
			return false
		}
	}
	for who := range t.ledger.tallies {
		if withOthers(who) {
			return false
		}
	}
	l := newListing([]*facts.Namespace{t.namespace})
	l.addCalls(w.failed)
	return len(l.all) == 0
}

// Result returns the attempts. evidence has the drops and stalls of the same time. own says whether the drops in a namespace are
// overlayd's. quiet says that the focus has had no attempts with others.
func (w *Watcher) Result(evidence *facts.Evidence, own func(namespace uint64) bool) (result *facts.Watch, quiet bool) {
	result = &facts.Watch{}
	w.joinRestarts()
	var watched []*facts.Namespace
	for _, t := range w.taps {
		watched = append(watched, t.namespace)
	}
	l, processes := newListing(watched), sync.OnceValue(resolver.ListProcesses)
	for _, t := range w.taps {
		n := t.namespace
		result.Sampled = result.Sampled || n.Role == facts.Container && (t.sampled || t.ledger.overfull)
		l.addLedger(n, t.ledger, searchDomains(t, processes))
		upstreams := sync.OnceValue(func() []netip.Addr { return resolver.Client{Path: n.Path, Processes: processes()}.Upstreams() })
		for _, a := range l.all[n.Inode] {
			a.Test = a.Name == "."
			if resolver.IsDocker(a.Server.Addr()) && a.Outcomes[facts.ServerFailure] > 0 {
				a.Upstreams = upstreams()
			}
		}
		if !t.tested { // those queries are the test packets of another doctor, or of explain
			l.all[n.Inode] = slices.DeleteFunc(l.all[n.Inode], func(a *facts.Attempts) bool { return a.Test })
		}
		if n.Role == facts.Container {
			result.Containers++
			w.addOpenQueries(l, t)
		}
		quiet = quiet || t.tested
	}
	l.addCalls(w.failed)
	l.addDrops(evidence.Losses, w.began, own)
	for _, server := range w.unsent {
		who := outbound(facts.UDP, netip.Addr{}, netip.AddrPortFrom(server, dnsPort))
		for _, a := range l.addUnseen(w.cfg.Focus, who, facts.Unroutable, 1) {
			a.Test, a.Name = true, "."
		}
	}
	for _, losses := range evidence.Losses {
		l.addStalls(losses)
	}
	result.Attempts = l.finish()
	// The attempts of the focus may have been only those that no device shows. Its test is then beside the point.
	if quiet && slices.ContainsFunc(result.Attempts, w.isOwnOfFocus) {
		result.Attempts, quiet = slices.DeleteFunc(result.Attempts, func(a *facts.Attempts) bool { return a.Test }), false
	}
	return result, quiet
}

func (w *Watcher) isOwnOfFocus(a *facts.Attempts) bool {
	onlyGuessed := a.Protocol == facts.DNS && a.Name == "" && !a.Lost
	return a.Namespace == w.cfg.Focus.Inode && !a.Test && !onlyGuessed && !a.Server.Addr().IsLoopback()
}

// searchDomains reads a container's resolv.conf only if a query has failed, because finding that file takes a search of /proc.
func searchDomains(t *tap, processes func() resolver.Processes) []string {
	for who, tally := range t.ledger.tallies {
		if who.protocol == facts.DNS && len(tally.outcomes) > min(1, tally.outcomes[facts.Answered]) {
			config := resolver.Client{Path: t.namespace.Path, Processes: processes()}.Config()
			if !scan.Exists(t.namespace) {
				return t.ledger.guessDomains()
			}
			return config.Search
		}
	}
	return nil
}

// addOpenQueries records the queries that are older than the window, and still wait.
func (w *Watcher) addOpenQueries(l *listing, t *tap) {
	if t.ledger.queried { // its lookups are known
		return
	}
	_ = scan.Enter(t.namespace, func() error { // the container may have stopped
		all := openQueries()
		forwarded := slices.ContainsFunc(all, func(who pair) bool { return !who.server.Addr().IsLoopback() })
		for _, who := range all {
			if forwarded && resolver.IsDocker(who.server.Addr()) { // it only waits for the other server
				continue
			}
			l.addUnseen(t.namespace, who, facts.NoAnswer, 1)
		}
		return nil
	})
}

// Close ends the observation. Result still works afterwards.
func (w *Watcher) Close() {
	const parallel = 64 // closing a packet socket waits for an RCU grace period
	w.finishCalls()
	var closing errgroup.Group
	closing.SetLimit(parallel)
	for _, t := range w.taps {
		for _, fd := range t.sockets {
			closing.Go(func() error { return unix.Close(fd) })
		}
		t.sockets = nil
	}
	_ = closing.Wait() // nothing was written
	unix.Close(w.epoll)
}

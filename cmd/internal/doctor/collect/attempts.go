package collect

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/cmd/internal/doctor/locate"
	"github.com/overlayd/overlayd/cmd/internal/doctor/watch"
	"github.com/overlayd/overlayd/internal/kernel/nsfile"
)

// attempts is the collector that watches what containers try, and has the failures traced.
type attempts struct {
	options    Options
	snapshot   *facts.Snapshot
	containers []*facts.Namespace
	unattached []*facts.Namespace // the containers that the snapshot lacks
	starts     *scan.Starts
	focus      *facts.Focus   // nil = all containers count
	watcher    *watch.Watcher // nil = it could not start
	closing    sync.WaitGroup
}

// beginAttempts starts to watch. It fails only if Options.Container is set, and that container cannot be watched.
func beginAttempts(o Options, s *facts.Snapshot, starts *scan.Starts) (*attempts, error) {
	c := &attempts{options: o, snapshot: s, starts: starts}
	if o.Monitor == nil && os.Geteuid() != 0 { // the daemon may have the capabilities without root
		if o.Container != "" {
			return nil, errors.New("without overlayd, --container enters the container and captures packets: run it as root")
		}
		return c, nil // Details says what is left out
	}
	if o.Unwatched != "" {
		s.Skip("Left out: the attempts of containers: %s.", o.Unwatched)
		return c, nil
	}
	c.unattached = scan.Unattached(s)
	isBridge := func(n *facts.Namespace) bool { return n.Role != facts.Container }
	c.containers = slices.DeleteFunc(slices.Concat(s.Inner, c.unattached), isBridge)
	cfg := watch.Config{Untraced: o.Monitor.Forbidden(), Starts: starts}
	if o.Container != "" {
		n, err := findFocus(o.Container, c.containers, s)
		if err != nil {
			return nil, err
		}
		c.focus = describeFocus(o, n, s.Containers)
		if n.Inode != 0 && !slices.Contains(c.containers, n) {
			c.containers, c.unattached = append(c.containers, n), append(c.unattached, n)
		}
		cfg.Focus, cfg.Isolated = n, s.Containers.Named(n.Name).Isolated()
	}
	cfg.Expected = c.focus != nil || s.Containers.First((*facts.ContainerState).Crashed) != nil
	hasPorts := func(c *facts.ContainerState) bool { return len(c.Requested) > 0 }
	if c.focus != nil || s.Containers.First(hasPorts) != nil {
		cfg.Host, cfg.Uplinks = &s.Host, outerDevices(&s.Host)
	}
	cfg.Containers = c.containers
	starts.Know(slices.Concat(s.Namespaces(), c.unattached), s.Containers)
	var err error
	c.watcher, err = watch.Begin(cfg)
	if err != nil && c.focus != nil {
		return nil, err
	}
	if err != nil {
		s.Skip("Left out: the attempts of containers: %v.", err)
	}
	return c, nil
}

// outerDevices returns the devices on which clients from elsewhere reach the host's published ports.
func outerDevices(host *facts.Namespace) (indexes []int) {
	inner := map[string]bool{}
	for _, site := range host.Sites() {
		inner[site.Device] = true
	}
	for _, l := range host.Links {
		reachable := l.Up && l.Address().IsValid()
		internal := l.Name == "lo" || l.Peer.Namespace != 0 || inner[l.Name]
		if reachable && !internal {
			indexes = append(indexes, l.Index)
		}
	}
	return indexes
}

func (c *attempts) window() time.Duration { return max(c.options.Watch, window) }

// watch returns when the window is over.
func (c *attempts) watch(ctx context.Context) {
	if c.watcher != nil {
		c.watcher.Run(ctx, c.window())
		c.closing.Go(c.watcher.Close)
	}
}

// list sets Snapshot.Watch. It needs Snapshot.Evidence.
func (c *attempts) list(ctx context.Context) {
	if c.watcher == nil {
		return
	}
	c.addStarted(ctx)
	s, byInode := c.snapshot, c.snapshot.ByInode()
	// The client's own node reports what a policy denies.
	countedByOverlayd := func(namespace uint64) bool {
		return c.focus == nil && byInode[namespace] != nil && byInode[namespace].Role == facts.Network
	}
	w, quiet := c.watcher.Result(s.Evidence, countedByOverlayd)
	w.Window, w.Focus = c.window(), c.focus
	for _, what := range c.watcher.Skipped() {
		s.Skip("Left out: %s.", what)
	}
	for _, a := range w.Attempts {
		a.Meant = meantFor(s, a, hasSocket)
	}
	w.Attempts = slices.DeleteFunc(w.Attempts, func(a *facts.Attempts) bool { return !c.counts(a) })
	if c.focus != nil {
		w.Containers = 1
		w.Attempts = withoutDuplicates(&s.Host, c.focus, w.Attempts)
	}
	if quiet {
		w.Attempts = append(w.Attempts, c.site().Tests(c.focus)...)
	}
	s.Watch = w
}

// addStarted names the containers that have started during the watch, and asks the engines again if their state has changed.
func (c *attempts) addStarted(ctx context.Context) {
	started := c.watcher.Started()
	// Podman keeps the namespace of a container that it restarts, so only the process shows that.
	hasExited := func(state *facts.ContainerState) bool {
		return state.Namespace != 0 && nsfile.Inode(scan.FileOf(state).Path) != state.Namespace
	}
	if len(started) > 0 || c.snapshot.Containers.First(hasExited) != nil {
		readEngines(ctx, c.options, c.snapshot)
	}
	var keep uint64 // the focus is known by its name already
	if c.focus != nil {
		keep = c.focus.Namespace
	}
	c.starts.Name(c.snapshot.Containers, keep)
	c.unattached = append(c.unattached, started...)
	for _, n := range started {
		if c.focus != nil && n.Name == c.focus.Name {
			c.focus.Addresses = n.Addresses()
		}
	}
}

// counts reports whether some attempts belong into the snapshot. The host's uplinks also show those to its own programs.
func (c *attempts) counts(a *facts.Attempts) bool {
	if c.focus != nil {
		return concernsFocus(&c.snapshot.Host, c.focus, a)
	}
	return a.Container != "" || a.Meant != nil
}

func (c *attempts) site() locate.Site {
	return locate.Site{Host: &c.snapshot.Host, Inner: slices.Concat(c.snapshot.Inner, c.unattached), Explain: c.options.Explain}
}

// finish traces the failures. It fails if the focus has stopped and shows no failure, because its attempts are then unknown.
func (c *attempts) finish(ctx context.Context) error {
	if c.watcher == nil {
		return nil
	}
	defer c.closing.Wait()
	s := c.snapshot
	if err := c.site().Trace(ctx, s.Watch); err != nil {
		s.Skip("Left out: where failing attempts end: %v.", err)
	}
	if c.focus == nil || len(s.Watch.Failures()) > 0 {
		return nil
	}
	stillRuns := func(n *facts.Namespace) bool { return n.Inode == c.focus.Namespace && scan.Exists(n) }
	if !slices.ContainsFunc(c.containers, stillRuns) {
		return errStopped(c.focus.Name, s.Containers.Named(c.focus.Name))
	}
	return nil
}

// withoutDuplicates lists the attempts to a published port once. The host sees what the client gets, unless the container has seen
// them fail after the handshake.
func withoutDuplicates(host *facts.Namespace, f *facts.Focus, all []*facts.Attempts) []*facts.Attempts {
	atHost := slices.DeleteFunc(slices.Clone(all), func(a *facts.Attempts) bool { return a.Container != "" })
	return slices.DeleteFunc(all, func(a *facts.Attempts) bool {
		if a.Container == "" || !a.Inbound || a.Outcomes[facts.Stalled] > 0 {
			return false
		}
		i := slices.IndexFunc(atHost, func(h *facts.Attempts) bool {
			if h.Client != a.Client || h.Protocol != a.Protocol {
				return false
			}
			port, leads := portInFocus(host, f, h)
			return leads && port == a.Server.Port()
		})
		if i < 0 {
			return false
		}
		h := atHost[i]
		replyStaysOnHost := a.Outcomes[facts.Answered] > 0 && h.Outcomes[facts.Answered] == 0
		h.Lost = a.Lost || replyStaysOnHost
		return true
	})
}

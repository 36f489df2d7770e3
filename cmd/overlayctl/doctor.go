package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/pathprobe"
	"github.com/overlayd/overlayd/cmd/internal/doctor/collect"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/cmd/internal/doctor/rules"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// errLoss exits with exitFailure without a message. The command has already printed its result.
var errLoss = errors.New("something is lost")

// doctorFlags select where doctor gets its facts.
type doctorFlags struct {
	cluster, standalone bool
	save                string
	from                []string
	container           string
	watch               time.Duration
	attempts            bool // list all attempts
	daemonDown          bool // no flag: it should run, and does not
}

// defaultWatch covers the retransmissions of a SYN, and a client that tries every few seconds.
const defaultWatch = 3 * time.Second

// timeout allows for a node that is asked twice, the second time through another.
func (o *doctorFlags) timeout() time.Duration { return callTimeout + 2*o.watch }

func (o *doctorFlags) check(hosts []string) error {
	examinesHosts := o.cluster || o.standalone || o.save != "" || len(hosts) > 0
	switch {
	case len(o.from) > 0 && examinesHosts:
		return errors.New("--from reads only its files: leave out HOST, --cluster, --standalone and --save")
	case len(o.from) > 0 && (o.container != "" || o.watch != defaultWatch):
		return errors.New("--from reads only its files: give --container and --watch together with --save")
	case o.container != "" && (o.cluster || len(hosts) > 0):
		return errors.New("--container asks about one container of this host: leave out HOST and --cluster")
	case o.watch < time.Second || o.watch > api.MaxWatch:
		return fmt.Errorf("--watch is %v: choose a time from 1s to 5m", o.watch)
	case o.cluster && (o.standalone || len(hosts) > 0):
		return errors.New("--cluster asks all nodes, and HOST and --standalone only this one: leave out one of them")
	case o.cluster && o.save != "":
		return errors.New("--save takes one host: run it on each, and give --from once for each file")
	case len(hosts) > pathprobe.MaxHosts:
		return fmt.Errorf("doctor measures up to %d hosts at once, not %d", pathprobe.MaxHosts, len(hosts))
	}
	return nil
}

func (a *app) doctorCommand() *cobra.Command {
	var o doctorFlags
	cmd := &cobra.Command{
		Use:   "doctor [HOST[:PORT]...]",
		Short: "Diagnose network problems and suggest fixes",
		Long: `doctor lists problems by severity, with one finding per cause. Each finding
names the host to fix. doctor changes nothing, and takes a few seconds.

It watches the connections and name lookups of all containers, and traces those
that fail to the place where they end. Run it while the client tries. For a
client that retries slowly, give --watch a longer time. --container asks about
one container. If that is quiet, doctor tests its name servers, its gateway and
its published ports. It reads from Docker and Podman which containers restart,
have stopped or are unhealthy, and which ports they have asked for.

It also checks the host and its containers, under Docker, Swarm, Flannel or
Calico: MTUs, tunnels, routes, the firewall, conntrack, and the packets that the
kernel drops. It needs no daemon. If overlayd runs, that adds its networks, its
peers and the cluster. Without root, doctor reports which checks it skipped.
If this node has no loss, doctor says whether another node has a finding.

With HOST, it also measures the path MTU to that host, which needs nothing
installed. If ping is filtered, specify an open TCP port.

--save writes the collected facts to a file, which --from diagnoses on any
machine. The file has addresses, names, looked-up names and firewall rules, but
no keys, tokens or other packet contents.

There are three severities. Loss: packets, connections or cluster changes are
failing now, by a fault of the host or the cluster. Risk: they may fail, or they
fail at a server or beyond the cluster. Notice: no action is needed. A request
that a firewall rule drops by its address, a set or its port is a notice.

Exit codes: 0 if no finding is a loss; 1 if one is, or if overlayd is set up on
this host but does not respond; 2 if the command line is wrong. With HOST, all
findings are printed, but only a loss on the path to HOST gives 1. With
--container, any attempt of or to that container that fails gives 1. With
--cluster, a node that does not answer gives 1.`,
		Example: `  overlayctl doctor
  overlayctl doctor --container web --watch 30s
  overlayctl doctor 192.0.2.7
  overlayctl doctor --cluster
  overlayctl doctor --save h1.json
  overlayctl doctor --from h1.json --from h2.json`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("container") && o.container == "" {
				return errors.New("--container is empty: give the name of a container")
			}
			return o.check(args)
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(o.from) > 0:
				return a.diagnoseFiles(o)
			case o.standalone || o.save != "" || len(args) > 0:
				return a.diagnoseHost(cmd.Context(), o, args)
			}
			return a.diagnoseByDaemon(cmd, o)
		},
	}
	cmd.Flags().StringVar(&o.container, "container", "", "ask about the attempts of and to the container, pod or network namespace `NAME`")
	cmd.Flags().DurationVar(&o.watch, "watch", defaultWatch, "how long to watch the attempts of containers")
	cmd.Flags().BoolVar(&o.attempts, "attempts", false, "list all attempts, also those that work; --container does that too")
	cmd.Flags().BoolVar(&o.cluster, "cluster", false, "examine all hosts of the cluster")
	cmd.Flags().BoolVar(&o.standalone, "standalone", false, "do not ask overlayd, even if it runs")
	cmd.Flags().StringVar(&o.save, "save", "", "also write the collected facts to `FILE`")
	cmd.Flags().StringArrayVar(&o.from, "from", nil, "diagnose a `FILE` from --save instead of this host; repeat it for more hosts")
	a.addOutput(cmd)
	return cmd
}

// errNotWatched means that the daemon has not watched the container, because it runs a release before 0.6.0.
var errNotWatched = errors.New("it runs a release before 0.6.0")

// diagnoseByDaemon asks the daemon, and examines the host itself if that cannot.
func (a *app) diagnoseByDaemon(cmd *cobra.Command, o doctorFlags) error {
	req := &overlaydv1.DiagnoseRequest{
		Test: true, Cluster: o.cluster, Others: o.container == "", WatchMs: uint32(o.watch.Milliseconds()), Container: o.container,
	}
	timeout := o.timeout()
	if o.cluster {
		timeout *= time.Duration(a.doctorTurns(cmd.Context()))
	}
	err := request(cmd, a, timeout, (*api.Client).Diagnose, req, func(res *overlaydv1.DiagnoseResponse) error {
		if o.container != "" && res.GetWatch().GetContainer() == "" {
			return errNotWatched
		}
		return a.showFindings(res, o, true)
	})
	kind, _ := api.Info(err)
	_, absent := errors.AsType[*api.DialError](err)
	unknownToDaemon := o.container != "" && (errors.Is(err, errNotWatched) || kind == api.NotFound && os.Geteuid() == 0)
	o.standalone = true
	switch {
	case unknownToDaemon, absent && !o.cluster && !a.daemonExpected():
		return a.diagnoseHost(cmd.Context(), o, nil)
	case !absent || o.cluster:
		return err
	}
	// A user who may not open the socket does not know whether the daemon runs. Either way, that error is the result.
	o.daemonDown = !errors.Is(err, os.ErrPermission)
	_ = a.diagnoseHost(cmd.Context(), o, nil)
	return err
}

// doctorTurns returns in how many turns the daemon examines the nodes of its cluster.
func (a *app) doctorTurns(ctx context.Context) int {
	nodes := 1
	// Without an answer, the request for the findings reports the error.
	_ = a.within(ctx, 2*time.Second, func(ctx context.Context, c *api.Client) error {
		view, err := c.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{})
		nodes += len(view.GetPeers())
		return err
	})
	atOnce := api.NodesAtOnce(nodes)
	return (nodes + atOnce - 1) / atOnce
}

// daemonExpected reports whether overlayd is set up on this host. Monitoring then relies on doctor to fail without it.
func (a *app) daemonExpected() bool {
	// A lab names a socket for each host, and shares the machine's directories, so neither says anything there.
	if a.getenv(noDaemonEnv) != "" && a.socket == cmp.Or(a.getenv(socketEnv), defaultSocket) {
		return false
	}
	daemonDirs := []string{filepath.Dir(defaultSocket), "/var/lib/overlayd", "/etc/overlayd"}
	return a.socket != defaultSocket || slices.ContainsFunc(daemonDirs, func(path string) bool {
		_, err := os.Stat(path)
		return err == nil
	})
}

// diagnoseHost applies the rules here, to a snapshot of this host and the paths to other hosts.
func (a *app) diagnoseHost(ctx context.Context, o doctorFlags, hosts []string) (err error) {
	targets := make([]pathprobe.Target, len(hosts))
	for i, h := range hosts {
		targets[i], err = pathprobe.Resolve(ctx, h)
		if err != nil {
			return err
		}
	}
	var (
		paths   []facts.Path
		probing sync.WaitGroup
	)
	probing.Go(func() { paths = pathprobe.Paths(ctx, targets) })
	s, err := a.snapshot(ctx, o)
	probing.Wait()
	if cmp.Or(err, ctx.Err()) != nil {
		return cmp.Or(err, ctx.Err())
	}
	s.Paths = paths
	if o.save != "" {
		data, err := s.Save()
		if err == nil {
			err = os.WriteFile(o.save, data, 0o600)
		}
		if err != nil {
			return fmt.Errorf("cannot save the snapshot: %w", err)
		}
	}
	res := rules.Diagnose(s)
	if o.daemonDown {
		down := cause.DaemonDown.With(cause.Args{"socket": a.socket}).Finding()
		down.Node = s.Node
		res.Findings = slices.Insert(res.Findings, 0, down)
	}
	lossElsewhere := hasLoss(res) && len(hosts) > 0 && !rules.PathsLose(s)
	if lossElsewhere {
		res.Notes = append(res.Notes, "The exit code is 0, because no loss was found on the path to "+alternatives(hosts)+".")
	}
	err = a.showFindings(res, o, s.Daemon != nil)
	if lossElsewhere && errors.Is(err, errLoss) {
		return nil
	}
	return err
}

func hasLoss(res *overlaydv1.DiagnoseResponse) bool {
	return len(res.Findings) > 0 && res.Findings[0].Weight == api.WeightLoss
}

// snapshot returns the daemon's snapshot. Without one, it runs the other collectors itself.
func (a *app) snapshot(ctx context.Context, o doctorFlags) (s *facts.Snapshot, err error) {
	var failure error
	if !o.standalone {
		failure = a.within(ctx, o.timeout(), func(ctx context.Context, c *api.Client) error {
			res, err := c.GetSnapshot(ctx, &overlaydv1.GetSnapshotRequest{WatchMs: uint32(o.watch.Milliseconds()), Container: o.container})
			if connect.CodeOf(err) == connect.CodeUnimplemented {
				return errors.New("it runs a release before 0.4.0")
			} else if err == nil {
				s, err = facts.Load(bytes.NewReader(res.Snapshot))
			}
			if err == nil && o.container != "" && s.Watch == nil {
				return errNotWatched
			}
			return err
		})
		if failure == nil {
			return s, nil
		}
	}
	asked := engines.Host{Docker: a.dockerSocket(), Podman: true}
	s, err = collect.Full(ctx, collect.Options{Engines: asked, Watch: o.watch, Container: o.container})
	if err != nil {
		return nil, err
	}
	if _, absent := errors.AsType[*api.DialError](failure); failure != nil && (!absent || a.daemonExpected()) {
		s.Skip("Left out: what overlayd knows: %s.", api.Message(failure))
	}
	name, _ := os.Hostname()
	s.Node = cmp.Or(name, "this host")
	return s, nil
}

// dockerSocket returns the socket of the local Docker engine, which need not exist.
func (a *app) dockerSocket() string {
	if socket, local := strings.CutPrefix(a.getenv("DOCKER_HOST"), "unix://"); local {
		return socket
	}
	return "/var/run/docker.sock"
}

func (a *app) diagnoseFiles(o doctorFlags) error {
	var all []*facts.Snapshot
	for _, path := range o.from {
		f, err := os.Open(path)
		if err != nil {
			return fmt.Errorf("cannot read the snapshot: %w", err)
		}
		s, err := facts.Load(f)
		f.Close()
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", printable.Quote(path), err)
		}
		s.Skip("The snapshot is from %s.", s.Time.Format(time.RFC3339))
		all = append(all, s)
	}
	withDaemon := slices.ContainsFunc(all, func(s *facts.Snapshot) bool { return s.Daemon != nil })
	return a.showFindings(rules.Diagnose(all...), o, withDaemon)
}

// showFindings prints the findings. It returns errLoss if the most severe is a loss, if the container that they are about fails, or if
// a node of the cluster has not answered.
func (a *app) showFindings(res *overlaydv1.DiagnoseResponse, o doctorFlags, withDaemon bool) error {
	fails, container := hasLoss(res), res.GetWatch().GetContainer()
	if container != "" {
		if fails && !merge.FocusFails(res) {
			res.Notes = append(res.Notes, "The exit code is 0, because no attempt of or to "+container+" has failed.")
		}
		fails = merge.FocusFails(res)
	}
	if o.cluster && !fails && slices.ContainsFunc(res.Findings, merge.Unheard) {
		res.Notes = append(res.Notes, "The exit code is 1, because not all nodes have answered.")
		fails = true
	}
	for _, f := range res.Findings {
		f.Severity = &f.Weight // one filter then selects both findings and events
	}
	printable.Encodable(res)
	err := orData(a, func(res *overlaydv1.DiagnoseResponse) error {
		return a.printFindings(res, withDaemon, o.attempts || container != "")
	})(res)
	if err == nil && fails {
		return errLoss
	}
	return err
}

// known returns the daemon's findings without running active tests. A failed request, for example to an older daemon,
// becomes a finding.
func known(ctx context.Context, c *api.Client) *overlaydv1.DiagnoseResponse {
	res, err := c.Diagnose(ctx, &overlaydv1.DiagnoseRequest{})
	if err != nil {
		res = &overlaydv1.DiagnoseResponse{Findings: []*overlaydv1.Finding{{
			Weight:  api.WeightNotice,
			Check:   "doctor",
			Problem: "the daemon cannot run its checks: " + api.Message(err),
			Remedy:  "if it runs an older release, restart it",
		}}}
	}
	for _, f := range res.Findings {
		f.Problem = merge.Elsewhere(f, cmp.Or(res.Nodes...)) + f.Problem
	}
	return res
}

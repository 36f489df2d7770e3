package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/lab"
	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// pace is a set of defaults for --rounds, --duration and --warmup.
type pace struct {
	rounds           int
	duration, warmup time.Duration
}

var (
	matrixPace   = pace{3, 4 * time.Second, 500 * time.Millisecond}
	overviewPace = pace{7, time.Second, 250 * time.Millisecond}
	nodePace     = pace{3, time.Second, 250 * time.Millisecond}
	// Nine contenders have to fit into three minutes.
	standalonePace = pace{5, 400 * time.Millisecond, 150 * time.Millisecond}
	quickPace      = pace{1, time.Second, 100 * time.Millisecond}
	// Many short rounds narrow an interval faster than a few long ones. Fewer than these could agree by chance.
	precisionPace = pace{8, 400 * time.Millisecond, 150 * time.Millisecond}
)

const defaultTimeLimit = 5 * time.Minute

// settings are the flags.
type settings struct {
	Options
	json, html, to         string
	csv                    string
	quick, check, overview bool
	loaded, local          bool
	packetRate             bool
	rival                  string
	wires                  []string
	rate                   bitRate
	port, kernelPort       uint16
	standalone             standaloneFlags
}

// Command returns "bench" with its subcommand. For --to, the root command needs the persistent flag --socket.
// It refuses --listen and --token: see CommandWith.
func Command() *cobra.Command { return CommandWith(nil) }

// CommandWith is Command for a program that can be an end of a run between hosts without a cluster.
func CommandWith(end Standalone) *cobra.Command {
	s := settings{standalone: standaloneFlags{end: end}}
	var measure func(context.Context) (*report.Report, error)
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Measure what encapsulation costs, between two hosts or in a lab",
		Long: "Compare overlayd with the kernel's VXLAN device. The same workloads run on each, in alternation.\n\n" +
			"--to NODE measures from this host to another node in about a minute, and names the bottleneck.\n" +
			"It saturates the link unless you give --rate. --overview measures the same in a lab on this machine, in\n" +
			"three minutes. Without either flag, the full matrix runs in a lab for half an hour. A lab needs root\n" +
			"and an idle machine.\n\n" +
			"Two hosts need no daemon and no cluster: run --listen as root on one, and the command that it prints on the\n" +
			"other. That also measures the kernel's other tunnels, and any existing network that --network names.\n\n" + describeChoice(),
		Example: "  overlayctl bench --to host2 --html bench.html\n  overlayctl bench --to host2 --rate 200M\n" +
			"  overlayctl bench --to host2 --loaded\n  overlayctl bench --overview --wires card,vm --loaded\n" +
			"  overlayctl bench --listen\n  overlayctl bench --to 192.0.2.2 --token TOKEN --html bench.html\n" +
			"  overlayctl bench --json bench.json",
		Args: cobra.NoArgs,
		PreRunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cmd.Flags().Changed("listen") {
				return s.prepareListener(cmd)
			}
			measure, err = s.prepare(cmd)
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
			defer stop()
			if s.standalone.isClient || cmd.Flags().Changed("listen") {
				signal.Ignore(unix.SIGPIPE) // the other host raises it by closing a connection
			}
			if cmd.Flags().Changed("listen") {
				return end.Listen(ctx, s.standalone.Options, cmd.OutOrStdout())
			}
			return s.run(ctx, cmd, measure)
		},
	}
	f := cmd.Flags()
	f.StringVar(&s.to, "to", "", "measure from this host to another `node` of the cluster, or with --token to the address of a listener")
	s.standalone.register(f)
	f.Var(&s.rate, "rate", "with --to: limit bulk TCP and UDP to this many bits per second, such as 200M")
	f.Uint16Var(&s.port, "port", defaultPort, "with --to: TCP and UDP `port` of the other node for the bare underlay; "+
		fmt.Sprintf("with --listen and --token: the first of the %d ports that both hosts use", benchhost.PortCount))
	f.Uint16Var(&s.kernelPort, "kernel-port", defaultKernelPort, "with --to: UDP `port` of both nodes for the kernel's VXLAN device")
	f.BoolVar(&s.overview, "overview", false, "measure containers in a lab with a simulated NIC, and print a summary")
	f.StringSliceVar(&s.wires, "wires", []string{wireCard.name}, "with --overview: `names` of the simulated links: "+
		"card, a NIC with offloads; rss, the same with several receive queues; and vm, which lacks tunnel and UDP segmentation offload")
	f.BoolVar(&s.loaded, "loaded", false, "with --to and --overview: also measure latency under load from a bulk flow, which uses "+
		loadedCongestion+" unless you give --congestion-control")
	f.BoolVar(&s.packetRate, "packet-rate", false,
		"with --to and --overview: also search for the highest packet rate without loss at each frame size, after RFC 2544")
	f.BoolVar(&s.local, "local-paths", false,
		"with --overview: also measure egress, a published port, two containers of one host and the host's own traffic, "+
			"beside a plain bridge")
	f.StringVar(&s.rival, "rival", rivalNone, "with --overview: compare the encrypted network with the tunnel of this `name`: "+
		"wireguard (the kernel's), nebula, wireguard-go, or auto for the first that is installed")
	f.StringSliceVar(&s.Contenders, "contenders", []string{wordDefault},
		"`names` of the contenders, separated by commas; their baselines are added")
	f.StringSliceVar(&s.Workloads, "workloads", nil, "`names` of the workloads, separated by commas (default all)")
	f.IntVar(&s.Rounds, "rounds", matrixPace.rounds,
		fmt.Sprintf("number of repetitions of each measurement; %d with --overview, and %d with --token",
			overviewPace.rounds, standalonePace.rounds))
	f.Var((*percent)(&s.Precision), "precision", fmt.Sprintf("add rounds until the 95 %% intervals are within this share of their ratios, "+
		"such as 5%%; starts with %d rounds of %v", precisionPace.rounds, precisionPace.duration))
	f.DurationVar(&s.TimeLimit, "time-limit", defaultTimeLimit, "with --precision: start no round that would end after this time")
	f.DurationVar(&s.Duration, "duration", matrixPace.duration,
		fmt.Sprintf("length of each measurement; %v with --to and --overview, and %v with --token",
			nodePace.duration, standalonePace.duration))
	f.DurationVar(&s.Warmup, "warmup", matrixPace.warmup,
		fmt.Sprintf("unmeasured traffic before each measurement; %v or more with --to and --overview, and %v or more with --token",
			nodePace.warmup, standalonePace.warmup))
	f.StringVar(&s.Congestion, "congestion-control", "",
		"`name` of the TCP congestion control, such as cubic or bbr (default: this machine's)")
	f.BoolVar(&s.quick, "quick", false,
		fmt.Sprintf("%d round of %v after a warm-up of %v, as a smoke test", quickPace.rounds, quickPace.duration, quickPace.warmup))
	f.StringVar(&s.json, "json", "", "write the results to this `file`")
	f.StringVar(&s.html, "html", "", "write a self-contained page with plots to this `file`")
	f.StringVar(&s.csv, "csv", "", "write a row for each result, with its ratios and intervals, to this `file`")
	f.BoolVar(&s.check, "check", false, "exit with 1 if a floor or limit of the full matrix is missed or not measured")
	f.StringVar(&s.Overlayd, "overlayd", "", "`path` of the daemon for labs (default: overlayd beside this program, else in $PATH)")
	f.StringVar(&s.Overlayctl, "overlayctl", "", "`path` of the program that creates the clusters of labs (default: this one)")
	cmd.AddCommand(showCommand())
	return cmd
}

// prepare checks the flags and returns the run that they ask for.
func (s *settings) prepare(cmd *cobra.Command) (_ func(context.Context) (*report.Report, error), err error) {
	f := cmd.Flags()
	if err := s.applyMode(f); err != nil {
		return nil, err
	}
	if err := s.checkClient(cmd); err != nil {
		return nil, err
	}
	s.Overlayd, s.Progress = lab.FindOverlayd(s.Overlayd), cmd.ErrOrStderr()
	if s.Overlayctl == "" {
		s.Overlayctl, err = os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find the binary of overlayctl: %w", err)
		}
	}
	if !s.overview && !f.Changed("to") {
		_, err := s.plan()
		return func(ctx context.Context) (*report.Report, error) { return Run(ctx, s.Options) }, err
	}
	v, err := newOverview(cmd.Context(), s)
	switch {
	case err != nil:
		return nil, err
	case s.overview:
		return func(ctx context.Context) (*report.Report, error) { return v.run(ctx, newLabPair(v)) }, nil
	case s.to == "":
		return nil, errors.New("--to is empty: give a node that overlayctl node ls lists, or the address of a listener")
	case s.port == s.kernelPort:
		return nil, errors.New("--port and --kernel-port are the same: choose two ports")
	case s.TimeLimit > maxNodeRun:
		return nil, fmt.Errorf("--time-limit is %v, and --to allows %.0f minutes: give less", s.TimeLimit, maxNodeRun.Minutes())
	case v.seconds() > maxNodeRun.Seconds():
		return nil, fmt.Errorf("this run would take %.0f minutes, and --to allows %.0f: "+
			"use fewer rounds, fewer workloads or a shorter duration", math.Ceil(v.seconds()/60), maxNodeRun.Minutes())
	}
	request := &overlaydv1.OpenBenchRequest{Node: s.to, Port: uint32(s.port), KernelPort: uint32(s.kernelPort)}
	remote := newRemotePair(v, request, f.Changed("warmup"))
	socket, err := f.GetString("socket")
	return func(ctx context.Context) (*report.Report, error) {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		if s.standalone.isClient {
			return v.run(ctx, newStandalonePair(remote, &s.standalone, fail))
		}
		return v.run(ctx, &nodePair{remotePair: remote, client: api.NewClient(socket), fail: fail})
	}, err
}

// applyMode refuses the flags that the kind of run would ignore, and sets its defaults.
func (s *settings) applyMode(f *pflag.FlagSet) error {
	p, ignored, mode := matrixPace, []string{"rate", "port", "kernel-port"}, "without --to"
	if f.Changed("to") {
		p, ignored, mode = nodePace, []string{"overview", "check", "overlayd", "overlayctl", "wires", "local-paths", "rival"}, "with --to"
		if f.Changed("token") {
			p = standalonePace
		}
	} else if s.overview {
		p, ignored, mode = overviewPace, append(ignored, "check"), "with --overview"
	} else if f.Changed("wires") || f.Changed("loaded") {
		return errors.New("--wires and --loaded have no effect in the full matrix: add --overview, or leave them out")
	} else if f.Changed("local-paths") || f.Changed("rival") {
		return errors.New("--local-paths and --rival have no effect in the full matrix: add --overview, or leave them out")
	} else if f.Changed("packet-rate") {
		return errors.New("--packet-rate has no effect in the full matrix: add --overview, or leave it out")
	}
	if i := slices.IndexFunc(ignored, f.Changed); i >= 0 {
		return fmt.Errorf("--%s has no effect %s: leave it out", ignored[i], mode)
	}
	switch {
	case s.quick && s.Precision > 0:
		return errors.New("--quick takes one round, and --precision needs many: leave one of them out")
	case f.Changed("time-limit") && s.Precision == 0:
		return errors.New("--time-limit has no effect without --precision: add that, or leave it out")
	case s.quick:
		p = quickPace
	case s.Precision > 0:
		p = precisionPace
	}
	if !f.Changed("rounds") {
		s.Rounds = p.rounds
	}
	if !f.Changed("duration") {
		s.Duration = p.duration
	}
	if !f.Changed("warmup") {
		s.Warmup = p.warmup
	}
	return nil
}

// commandLine returns the command that repeats a run, without the paths of this machine.
func commandLine(cmd *cobra.Command) string {
	line := cmd.CommandPath()
	cmd.Flags().Visit(func(f *pflag.Flag) {
		switch value := strings.Trim(f.Value.String(), "[]"); {
		case slices.Contains([]string{"socket", "json", "html", "csv", "overlayd", "overlayctl"}, f.Name):
		case f.Name == "token":
			line += " --token TOKEN"
		case f.NoOptDefVal == "":
			line += " --" + f.Name + " " + printable.Shell(value)
		case value == f.NoOptDefVal:
			line += " --" + f.Name
		}
	})
	return line
}

// run measures, writes and prints the results, and returns an error if any is missing.
func (s *settings) run(ctx context.Context, cmd *cobra.Command, measure func(context.Context) (*report.Report, error)) error {
	var r *report.Report
	data, dataErr := createResult(s.json)
	page, pageErr := createResult(s.html)
	sheet, sheetErr := createResult(s.csv)
	err := cmp.Or(dataErr, pageErr, sheetErr,
		distinct(s.json, "--html", s.html), distinct(s.json, "--csv", s.csv), distinct(s.html, "--csv", s.csv))
	if err == nil {
		r, err = measure(ctx)
	}
	if r == nil {
		return errors.Join(err, data.discard(), page.discard(), sheet.discard())
	}
	r.Command = commandLine(cmd)
	html := func(w io.Writer) error { return r.HTML(w, nil) }
	err = errors.Join(err, data.write(r.Encode), page.write(html), sheet.write(r.CSV), r.Print(cmd.OutOrStdout()))
	if n := len(r.Failures); n > 0 {
		first := r.Failures[0]
		err = errors.Join(err, fmt.Errorf("%d measurements failed; see \"Not measured\" in the output. The first was %s on %s: %s",
			n, first.Workload, first.Contender, printable.Line(first.Error)))
	}
	if missed, all := r.Missed(); s.check && missed > 0 {
		err = errors.Join(err, fmt.Errorf("%d of %d floors and limits were missed or not measured; see \"Floors and limits\" in the output",
			missed, all))
	}
	return err
}

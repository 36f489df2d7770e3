package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/supervise/handover"
	"github.com/overlayd/overlayd/internal/text/number"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/hostnet"
)

// The exit codes.
const (
	exitOK      = 0
	exitFailure = 1 // something failed while starting or running
	exitConfig  = 2 // invalid command line or configuration file
)

// defaultConfig is the default path of the configuration file.
const defaultConfig = "/etc/overlayd/overlayd.yaml"

// system holds the daemon's external dependencies.
type system struct {
	open   func(vtep.Config) (tunnel, error)
	facts  func() (config.Facts, error)
	notify func(state string) error           // to the service manager
	relax  func() error                       // reduces the process's idle overhead
	ready  func()                             // is called when the start is over; may be nil
	host   func(hostnet.Config) *hostnet.Host // nil: do not manage the host's network
	// endForwarding removes the fast path that an earlier daemon has left; nil: there is none.
	endForwarding func() error
}

// usageError is an error in the command line.
type usageError struct{ err error }

func (e usageError) Error() string { return e.err.Error() + "; see overlayd --help" }
func (e usageError) Unwrap() error { return e.err }

// run executes the command line and returns the exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer, sys system) int {
	stdout, stderr = printable.Writer(stdout), printable.Writer(stderr) // errors and the log repeat names that other programs chose
	cmd := newCommand(sys)
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	err := cmd.ExecuteContext(ctx)
	if err == nil {
		return exitOK
	}
	text := strings.ReplaceAll(err.Error(), "\n", "; ") // one line, whatever was joined or wrapped
	if os.Geteuid() != 0 && errors.Is(err, fs.ErrPermission) {
		text = "this needs root, as in `sudo overlayd`: " + text
	}
	fmt.Fprintf(stderr, "overlayd: %s\n", text)
	if isConfigFault(err) {
		return exitConfig
	}
	return exitFailure
}

func isConfigFault(err error) bool {
	if _, runtime := errors.AsType[failure](err); runtime {
		return false
	}
	_, usage := errors.AsType[usageError](err)
	_, file := errors.AsType[*config.Error](err)
	return usage || file
}

func newCommand(sys system) *cobra.Command {
	var (
		file, logLevel, socket, metrics, peerMetrics, dataDir string
		disable, clampMSS                                     []string
		check, routesOnly, withHandover, showVersion          bool
	)
	cmd := &cobra.Command{
		Use:   "overlayd",
		Short: "The userspace VXLAN overlay daemon",
		Long: `overlayd forwards traffic for the VXLAN networks in its configuration file and
its cluster, until it receives SIGTERM or SIGINT. Without a configuration file,
it waits for overlayctl init or overlayctl join.

Exit codes: 0 after such a signal, 1 if something failed, 2 if the command line
or the configuration file is wrong.`,
		SilenceErrors:     true,
		SilenceUsage:      true,
		CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	flags := cmd.Flags()
	flags.BoolVar(&check, "check", false, "check the configuration and exit")
	flags.StringVar(&file, "config", defaultConfig, "configuration `file`")
	flags.StringSliceVar(&clampMSS, "clamp-mss", nil,
		"clamp the TCP MSS to the route MTU on these `bridges`, such as docker0; overrides the key clamp_mss")
	flags.StringSliceVar(&disable, "disable", nil,
		"turn off these `features`; overrides the key disable:\n"+strings.Join(featureNames(sys), ", "))
	flags.StringVar(&dataDir, "data-dir", "", "`directory` for cluster state; overrides the key data_dir")
	flags.BoolVar(&withHandover, "handover", false,
		"without systemd: take over from a daemon that has this flag too, and restart after a crash")
	flags.StringVar(&logLevel, "log", "info", "log level: debug, info, warn or error; overrides the key log")
	flags.StringVar(&metrics, "metrics", config.DefaultMetrics,
		"listen `address` for Prometheus metrics, empty to disable; overrides the key metrics")
	flags.StringVar(&peerMetrics, "peer-metrics", config.PeerMetricsAll,
		"which `peers` have metrics of their own: all, worst or auto; overrides the key peer_metrics")
	flags.BoolVar(&routesOnly, "routes-only", false,
		"install the routes and rules that guard encrypted subnets, the VXLAN port and restricted ports, and exit")
	flags.StringVar(&socket, "socket", config.DefaultSocket, "`path` of the local API's socket; overrides the key socket")
	// cobra's own flag needs a template for this format. A template can call any method, so the linker would keep them all.
	flags.BoolVarP(&showVersion, "version", "v", false, "version for overlayd")
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	cmd.Args = func(_ *cobra.Command, args []string) error {
		if len(args) > 0 && !showVersion {
			return usageError{fmt.Errorf("unexpected argument %q", args[0])}
		}
		return nil
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if showVersion {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "overlayd", api.VersionLine(api.BuildVersion()))
			return err
		}
		var over []config.Override
		for _, o := range []config.Override{
			{Key: "clamp_mss", Values: clampMSS},
			{Key: "data_dir", Values: []string{dataDir}},
			{Key: "disable", Values: disable},
			{Key: "log", Values: []string{logLevel}},
			{Key: "metrics", Values: []string{metrics}},
			{Key: "peer_metrics", Values: []string{peerMetrics}},
			{Key: "socket", Values: []string{socket}},
		} {
			if name := strings.ReplaceAll(o.Key, "_", "-"); flags.Changed(name) {
				o.Flag = "--" + name
				over = append(over, o)
			}
		}
		if value := os.Getenv(peerMetricsVariable); value != "" && !flags.Changed("peer-metrics") {
			over = append(over, config.Override{Key: "peer_metrics", Flag: peerMetricsVariable, Values: []string{value}})
		}
		facts, err := sys.facts()
		if err != nil {
			return err
		}
		cfg, err := load(file, flags.Changed("config"), over, facts)
		if err != nil {
			return err
		}
		if check {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), "The configuration is valid.")
			return err
		}
		if routesOnly {
			return installRoutes(cfg, newLogger(cmd.ErrOrStderr(), cfg.Log))
		}
		log := newLogger(cmd.ErrOrStderr(), cfg.Log)
		if withHandover {
			supervised := handover.Adopt()
			if !supervised {
				return supervise(cmd.Context(), cfg.Socket, log)
			}
			setProcessName("overlayd") // it was started as "exe"
		}
		return serve(cmd.Context(), cfg, sys, log)
	}
	number.DecimalFlags(cmd)
	return cmd
}

// load reads the configuration file. A missing file is an error only if it was named explicitly.
func load(file string, named bool, over []config.Override, facts config.Facts) (*config.Config, error) {
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) && !named {
		return config.Defaults(over, facts)
	}
	return config.Load(file, over, facts)
}

// featureNames lists the features for the help text.
func featureNames(sys system) []string {
	facts, err := sys.facts()
	if err != nil {
		return nil
	}
	return facts.Features
}

// newLogger logs key-values to w. Under systemd the journal stamps each line, so the time is left out.
func newLogger(w io.Writer, level slog.Level) *slog.Logger {
	opts := &slog.HandlerOptions{Level: level}
	if os.Getenv("JOURNAL_STREAM") != "" {
		opts.ReplaceAttr = func(groups []string, a slog.Attr) slog.Attr {
			if len(groups) == 0 && a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		}
	}
	return slog.New(slog.NewTextHandler(w, opts))
}

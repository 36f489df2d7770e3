package compare

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Standalone is an end of a run between two hosts without a cluster. Only overlayctl implements it.
type Standalone interface {
	// Listen prints the client's command, and serves its runs.
	Listen(context.Context, benchhost.Options, io.Writer) error
	// Open connects to a listener and sets up both hosts. It calls lost if the session ends before Close.
	Open(ctx context.Context, o benchhost.Options, r *overlaydv1.OpenBenchRequest, lost func(error)) (*overlaydv1.OpenBenchResponse, error)
	Measure(context.Context, *overlaydv1.MeasureRequest) (*overlaydv1.MeasureResponse, error)
	// Close removes what Open has set up, also after an error.
	Close() error
}

// Names of the kernel's tunnels besides VXLAN.
const geneveName, greName, ipipName, wireGuardName = "geneve", "gre", "ipip", "wireguard"

const (
	defaultWait, maxWait = 10 * time.Minute, 24 * time.Hour
	maxRuns              = 1000
	maxNetworks          = 8
	// anyAddress is the value of a bare --listen.
	anyAddress = "any"
)

// networkNamePattern is short enough for a row of a table.
var networkNamePattern = lazyregexp.MustCompile(`^[a-z][a-z0-9-]{0,15}$`)

// standaloneFlags are the flags for two hosts without a cluster.
type standaloneFlags struct {
	benchhost.Options
	end      Standalone
	networks []string
	isClient bool
}

func (s *standaloneFlags) register(f *pflag.FlagSet) {
	f.StringVar(&s.Address, "listen", "", "wait for another host's --to, and print its command with a token; "+
		"--listen=`address` accepts it only there")
	f.Lookup("listen").NoOptDefVal = anyAddress
	f.IntVar(&s.Runs, "runs", 1, "with --listen: end after this many runs")
	f.DurationVar(&s.Wait, "wait", defaultWait, "with --listen: end if no client comes for this long")
	f.StringVar(&s.Token, "token", "", "with --to: the `token` that the listener has printed")
	f.BoolVar(&s.Reverse, "reverse", false, "with --token: the listener sends, and this host receives")
	f.StringSliceVar(&s.networks, "network", nil, "with --listen and --token: also measure an existing network, as `name=place`; "+
		"both hosts give the same name, and the place is a network namespace or a Docker container on that network")
}

// prepareListener checks the flags of --listen.
func (s *settings) prepareListener(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if !slices.Contains([]string{"listen", "runs", "wait", "port", "network", "socket"}, f.Name) {
			err = fmt.Errorf("--%s has no effect with --listen: leave it out, or give it on the other host", f.Name)
		}
	})
	o := &s.standalone
	switch {
	case err != nil:
		return err
	case o.Address == "":
		return errors.New("--listen= is empty: give an address of this host, or leave out the equals sign")
	case o.Runs < 1 || o.Runs > maxRuns:
		return fmt.Errorf("--runs %d is out of range: give 1 to %d", o.Runs, maxRuns)
	case o.Wait <= 0 || o.Wait > maxWait:
		return fmt.Errorf("--wait %v is out of range: give up to %.0fh", o.Wait, maxWait.Hours())
	case o.Address == anyAddress:
		o.Address = ""
	}
	return o.complete(cmd, s.port)
}

// checkClient checks the flags for a listener's client, and refuses them in any other run.
func (s *settings) checkClient(cmd *cobra.Command) error {
	f, o := cmd.Flags(), &s.standalone
	o.isClient = f.Changed("token")
	switch {
	case f.Changed("runs") || f.Changed("wait"):
		return errors.New("--runs and --wait have no effect without --listen: leave them out")
	case o.isClient && !f.Changed("to"):
		return errors.New("--token has no effect without --to: give the address of the listener")
	case !o.isClient && (f.Changed("reverse") || f.Changed("network")):
		return errors.New("--reverse and --network need --token: run overlayctl bench --listen on the other host, which prints one")
	case !o.isClient:
		return nil
	}
	o.Address = strings.Trim(s.to, "[]")
	if err := o.complete(cmd, s.port); err != nil {
		return err
	}
	if !f.Changed("kernel-port") {
		s.kernelPort = uint16(o.Ports.VXLAN())
	}
	port := int(s.kernelPort)
	if port != o.Ports.VXLAN() && port >= o.Ports.Control() && port <= o.Ports.Last() {
		return fmt.Errorf("--kernel-port %d is among the ports %d to %d of the run: choose another", port, o.Ports, o.Ports.Last())
	}
	return nil
}

// complete checks and fills in the options that both ends have.
func (s *standaloneFlags) complete(cmd *cobra.Command, port uint16) (err error) {
	if s.end == nil {
		return errors.New("this program has no --listen and no --token: use overlayctl")
	}
	s.Ports, s.Progress = benchhost.Ports(port), cmd.ErrOrStderr()
	if port < 1024 || s.Ports.Last() > 65535 {
		return fmt.Errorf("--port %d is out of range: choose one from 1024 to %d", port, 65536-benchhost.PortCount)
	}
	s.Networks, err = parseNetworks(s.networks)
	return err
}

// parseNetworks reads the values of --network.
func parseNetworks(values []string) (all []benchhost.Network, _ error) {
	if len(values) > maxNetworks {
		return nil, fmt.Errorf("--network is given %d times: measure at most %d networks in a run", len(values), maxNetworks)
	}
	taken := []string{wordAll, wordDefault}
	for _, c := range append(overviewContenders(), tunnelContenders()...) {
		taken = append(taken, c.name)
	}
	for _, value := range values {
		name, place, _ := strings.Cut(value, "=")
		switch {
		case place == "":
			return nil, fmt.Errorf("--network %q is not NAME=PLACE: give a name for the report, and a network namespace or "+
				"a Docker container, as in flannel=/proc/1234/ns/net", value)
		case !networkNamePattern.MatchString(name):
			return nil, fmt.Errorf("--network has the name %q: use up to 16 small letters, digits and hyphens, with a letter first", name)
		case slices.Contains(taken, name):
			return nil, fmt.Errorf("--network has the name %q, which is taken: choose another", name)
		}
		taken, all = append(taken, name), append(all, benchhost.Network{Name: name, Place: place})
	}
	return all, nil
}

// addedContender returns a contender that only hosts without a cluster have.
func addedContender(name, about string) contender {
	return contender{
		name: name, about: about, kind: testbed.Kernel, wire: wireCard, containers: true, baseline: kernelName, byDefault: true,
	}
}

// tunnelContenders returns the kernel's tunnels besides VXLAN.
func tunnelContenders() []contender {
	return []contender{
		addedContender(geneveName, "containers on a bridge with the kernel's Geneve device"),
		addedContender(greName, "containers routed through the kernel's GRE device"),
		addedContender(ipipName, "containers routed through the kernel's IPIP device"),
		addedContender(wireGuardName, "containers routed through the kernel's WireGuard device, encrypted"),
	}
}

// chooseContenders returns the contenders of an overview that --contenders names. A listener's client adds the underlay and the
// existing networks.
func (s *standaloneFlags) chooseContenders(names []string) ([]contender, error) {
	if s.isClient {
		all := append(overviewContenders(), tunnelContenders()...)
		names = append(slices.Clip(names), underlayName) // the costs need it
		for _, n := range s.Networks {
			all = append(all, addedContender(n.Name, "an existing network, between a namespace or container of each host"))
			names = append(names, n.Name)
		}
		return chooseFrom(all, names)
	}
	chosen, err := chooseFrom(overviewContenders(), names)
	isTunnel := func(c contender) bool { return slices.Contains(names, c.name) }
	if slices.ContainsFunc(tunnelContenders(), isTunnel) {
		return nil, fmt.Errorf("%w; for the kernel's other tunnels, run overlayctl bench --listen on another host", err)
	}
	return chosen, err
}

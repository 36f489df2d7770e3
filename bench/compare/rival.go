package compare

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/bench/report"
	"github.com/overlayd/overlayd/bench/testbed"
)

// Values of --rival, besides the names of the rivals.
const (
	rivalNone = "none"
	rivalAuto = "auto"
)

// rivalGroup is the group of the report that compares an encrypted network with the rival.
const rivalGroup = "rival"

// rival is another project's encrypted tunnel.
type rival struct {
	name, title string
	programs    []string // needed in $PATH
	// probe returns the installed version, or why the rival cannot run.
	probe func(context.Context) (string, error)
	// connect creates the device of each end, with a route to the containers of the other.
	connect func(context.Context, *tunnel) error

	version string // set by detect
}

// rivals returns the rivals in the order in which rivalAuto tries them.
func rivals() []rival {
	return []rival{
		{name: "wireguard", title: "WireGuard of Linux", programs: []string{"wg"}, probe: probeWireGuard, connect: connectWireGuard},
		{name: "nebula", title: "Nebula", programs: []string{"nebula", "nebula-cert"}, probe: probeNebula, connect: connectNebula},
		{
			name: "wireguard-go", title: "wireguard-go", programs: []string{"wireguard-go", "wg"},
			probe: probeWireGuardGo, connect: connectWireGuardGo,
		},
	}
}

// detect sets r.version, or returns why the rival cannot run on this machine.
func (r *rival) detect(ctx context.Context) (err error) {
	for _, program := range r.programs {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%s is not in $PATH", program)
		}
	}
	r.version, err = r.probe(ctx)
	return err
}

// programVersion returns the second word that a program prints, as in "Version: 1.6.1".
func programVersion(ctx context.Context, program, flag string) (string, error) {
	out, err := exec.CommandContext(ctx, program, flag).Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", program, flag, err)
	}
	words := strings.Fields(string(out))
	if len(words) < 2 {
		return "(unknown version)", nil
	}
	return strings.TrimPrefix(words[1], "v"), nil
}

// chooseRival returns the rival that --rival selects, or nil. A missing rival is an error if the user has named it, and a warning
// otherwise.
func (v *overview) chooseRival(ctx context.Context, name string) (*rival, error) {
	if name == "" || name == rivalNone {
		return nil, nil
	}
	if name == rivalAuto {
		return v.firstInstalledRival(ctx), nil
	}
	named, err := chooseNamed("rival", rivals(), []string{name}, func(r rival) string { return r.name })
	if err != nil {
		return nil, fmt.Errorf("%w, %s, %s", err, rivalAuto, rivalNone)
	}
	if err := named[0].detect(ctx); err != nil {
		return nil, fmt.Errorf("the rival %s cannot run: %v; install it, or give --rival %s", name, err, rivalAuto)
	}
	return &named[0], nil
}

func (v *overview) firstInstalledRival(ctx context.Context) *rival {
	var reasons []string
	for _, r := range rivals() {
		err := r.detect(ctx)
		if err == nil {
			return &r
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", r.name, err))
	}
	v.warnings = append(v.warnings, fmt.Sprintf("no encrypted rival is installed, so none was measured (%s).", strings.Join(reasons, "; ")))
	return nil
}

// addRival adds the rival to the first wire. It runs right after the encrypted network, which must be among the contenders.
func (v *overview) addRival(r *rival) {
	if !slices.ContainsFunc(v.loads, func(l loadSpec) bool { return l.headline() }) {
		v.warnings = append(v.warnings, "the rival was not measured: add a workload of the summary, such as "+oneFlow+", to --workloads.")
		return
	}
	w, release := v.wires[0], r.title+" "+r.version
	g := report.Group{
		Name:     rivalGroup,
		Title:    fmt.Sprintf("An encrypted network beside %s, on the wire %s", release, w.name),
		Subject:  nameOn(w, encryptedName),
		Baseline: nameOn(w, r.name),
	}
	encrypted := slices.IndexFunc(v.contenders, func(c contender) bool { return c.name == g.Subject })
	v.contenders = slices.Insert(v.contenders, encrypted+1, contender{
		name:       g.Baseline,
		about:      "containers on a bridge, routed through " + release,
		kind:       testbed.Kernel,
		wire:       w,
		containers: true,
		baseline:   nameOn(w, kernelName),
		group:      g.Name,
		rival:      r,
	})
	v.groups = append(v.groups, g)
}

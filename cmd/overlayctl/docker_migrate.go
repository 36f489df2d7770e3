package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/migrate"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// dockerMigrate is one run of `overlayctl docker migrate`.
type dockerMigrate struct {
	*app
	migration   migrate.Migration
	engine      string
	subnets     []string
	dryRun, yes bool

	text io.Writer // gets the plan and the progress
}

func (a *app) dockerMigrateCommand() *cobra.Command {
	d := &dockerMigrate{app: a}
	m := &d.migration
	cmd := &cobra.Command{
		Use:   "migrate [NETWORK...]",
		Short: "Move a Swarm's services from Docker's overlay to overlayd while they serve",
		Long: `migrate creates a twin of each overlay network on overlayd. It attaches the
services to the twins, checks that they answer there, and detaches them from
the old networks. That takes two rolling updates. A proxy and a service with one
replica need only one, where that keeps all peers connected. Without arguments,
all overlay networks that are in use move.

The plan lists what holds now, such as a database's node and the encryption of
the routing mesh. migrate keeps each of these, or refuses until you have fixed
the cause or named the change with --accept.

Run it on a Swarm manager, after overlayctl docker setup on every node. It shows
its plan and asks before it acts. At the end it prints the changes for your
stack files. Do not deploy until you have made them.

After an interruption, run it again on any manager. --rollback moves the
services back, midway or afterwards.`,
		Example: "  overlayctl docker migrate --dry-run\n  overlayctl docker migrate shop_default proxy\n" +
			"  overlayctl docker migrate --rollback",
		ValidArgsFunction: completeNothing(),
		Args: func(_ *cobra.Command, args []string) (err error) {
			if m.Parallel < 1 || m.Timeout <= 0 {
				return errors.New("--parallel and --timeout must be greater than 0")
			}
			for _, name := range m.Accept {
				if err := migrate.CheckAccept(name); err != nil {
					return err
				}
			}
			m.Networks = args
			m.Subnets, err = parseSubnets(d.subnets)
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return d.run(cmd.Context()) },
	}
	f := cmd.Flags()
	f.BoolVar(&d.dryRun, "dry-run", false, "only show the plan and the changes for stack files")
	f.BoolVarP(&d.yes, "yes", "y", false, "do not ask for confirmation")
	f.BoolVar(&m.Rollback, "rollback", false, "move the services back to Docker's overlay")
	f.BoolVar(&m.RerunJobs, "rerun-jobs", false, "move jobs too, which runs them again")
	f.BoolVar(&m.NoCheck, "no-check", false, "do not check that the tasks answer on the new networks")
	f.StringArrayVar(&m.Accept, "accept", nil, "accept a change that the plan refuses, by its `name` or kind; repeatable")
	f.IntVar(&m.Parallel, "parallel", 4, "`number` of services that update at the same time")
	f.DurationVar(&m.Timeout, "timeout", 5*time.Minute, "how long a service may go without a new running task")
	f.StringArrayVar(&d.subnets, "subnet", nil,
		"subnet for the twin of a network, as `NETWORK=CIDR`; repeatable (default: from the Swarm's pool)")
	f.StringVar(&d.engine, "engine", config.DefaultEngine, "`socket` of the Docker engine")
	a.addOutput(cmd)
	return cmd
}

func parseSubnets(flags []string) (map[string]netip.Prefix, error) {
	const longest = 29 // a gateway, a service address and a few tasks
	subnets := map[string]netip.Prefix{}
	for _, text := range flags {
		name, cidr, _ := strings.Cut(text, "=")
		p, err := netip.ParsePrefix(cidr)
		isIPv4Subnet := err == nil && p.Addr().Is4() && p == p.Masked()
		if name == "" || !isIPv4Subnet || p.Bits() > longest {
			return nil, fmt.Errorf("--subnet %q is not a network's name and an IPv4 subnet of /%d or larger, "+
				"such as shop_default=10.200.0.0/24", text, longest)
		}
		subnets[name] = p
	}
	return subnets, nil
}

func (d *dockerMigrate) run(ctx context.Context) error {
	m := &d.migration
	m.Docker, m.Cluster = dockerapi.Waking(d.engine), api.NewClient(d.socket)
	defer m.Cluster.Close()
	d.text = d.stdout
	if d.output.data() {
		d.text = d.stderr
	}
	if !d.dryRun { // before the plan, which would blame the services that another run is updating
		locked, release, err := m.Lock(ctx)
		if err != nil {
			return err
		}
		defer release()
		ctx = locked
	}
	plan, err := m.Plan(ctx)
	if err != nil {
		return err
	}
	completed, err := d.carryOut(ctx, plan)
	if d.output.data() {
		result := struct {
			*migrate.Plan
			Completed bool   `json:"completed"`
			Error     string `json:"error"`
		}{Plan: plan, Completed: completed}
		if err != nil {
			result.Error = err.Error()
		}
		return cmp.Or(d.printValue(result), err)
	}
	return err
}

func (d *dockerMigrate) carryOut(ctx context.Context, plan *migrate.Plan) (completed bool, err error) {
	if !d.output.data() || !d.dryRun && !d.yes {
		d.printPlan(plan)
	}
	switch {
	case len(plan.Refusals) > 0:
		return false, fmt.Errorf("nothing was changed, because of %s in the plan", plural(uint64(len(plan.Refusals)), "problem"))
	case d.dryRun, len(plan.Steps) == 0:
		d.printStacks(plan)
		return len(plan.Steps) == 0, nil
	case !d.yes && !d.confirm(ctx):
		return false, errors.New("nothing was changed: answer yes, or pass --yes")
	}
	start := d.now()
	d.migration.Report = func(text string) { d.say("%5.0f s  %s", d.now().Sub(start).Seconds(), printable.Line(text)) }
	d.say("")
	last, err := d.migration.Run(ctx, plan)
	if errors.Is(context.Cause(ctx), migrate.ErrTakenOver) {
		return false, context.Cause(ctx)
	}
	if errors.Is(err, migrate.ErrNotKept) {
		d.printStacks(last)
		return false, err
	}
	if err != nil {
		if ctx.Err() != nil {
			err = errors.New("interrupted; the Swarm finishes the updates that have started")
		}
		other := "or add --rollback to go back"
		if plan.Rollback {
			other = "or omit --rollback to move to overlayd"
		}
		d.say("\nStopped. The services still share their networks. Run the command again to continue, %s.", other)
		return false, err
	}
	plan.Stacks = last.Stacks // with the services that came meanwhile
	d.printEnd(last)
	return true, nil
}

// confirm reads in a goroutine, because overlayctl catches the interrupt signal.
func (d *dockerMigrate) confirm(ctx context.Context) bool {
	fmt.Fprint(d.stderr, "\nContinue? [y/N] ")
	answer := make(chan string, 1)
	go func() {
		line, err := bufio.NewReader(io.LimitReader(d.stdin, 1024)).ReadString('\n')
		if err != nil {
			fmt.Fprintln(d.stderr) // no newline has ended the prompt
		}
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case word := <-answer:
		return word == "y" || word == "yes"
	case <-ctx.Done():
		return false
	}
}

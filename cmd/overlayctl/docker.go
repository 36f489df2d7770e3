package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	docker "github.com/overlayd/overlayd/cmd/internal/docker/plugin"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
)

const (
	// swarmProgram is the executable inside the managed plugin.
	swarmProgram = "overlayd-swarm"
	// engineTimeout bounds the time for the engine to unpack and start the plugin.
	engineTimeout = 3 * time.Minute
)

func (a *app) dockerCommand() *cobra.Command {
	group := &cobra.Command{Use: "docker", Short: "Set up the Docker engine of this host"}
	group.AddCommand(a.dockerProtectCommand(), a.dockerSetupCommand(), a.dockerMigrateCommand(),
		a.dockerFollowCommand(), a.dockerSwarmCommand())
	return group
}

func (a *app) dockerSwarmCommand() *cobra.Command {
	var p pluginFlags
	cmd := &cobra.Command{
		Use:   "install-swarm-plugin",
		Short: "Let services of a Docker Swarm on this host use the networks of the cluster",
		Long: `install-swarm-plugin installs the plugin ` + docker.SwarmDriver + ` in the Docker engine of
this host. It forwards the engine's requests to overlayd. Services of a Swarm
need such a plugin. Run the command on each node of the Swarm. Each network of
the cluster, such as blue, is then a network of the Swarm, such as blue_swarm.

"docker plugin rm --force ` + docker.SwarmDriver + `" removes it again.`,
		Example: "  overlayctl docker install-swarm-plugin\n  docker service create --name web --network blue_swarm nginx",
		Args:    exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			relay, err := p.relay()
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), engineTimeout)
			defer cancel()
			if err := docker.InstallSwarm(ctx, p.engine, p.driver, relay); err != nil {
				return err
			}
			_, err = fmt.Fprintf(a.stdout,
				"The Docker engine of this host runs %s. Services use network NAME of the cluster as NAME_swarm.\n", docker.SwarmDriver)
			return err
		},
	}
	p.add(cmd)
	return cmd
}

// pluginFlags holds the paths needed to install a managed plugin.
type pluginFlags struct{ program, engine, driver string }

func (p *pluginFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&p.engine, "engine", config.DefaultEngine, "`socket` of the Docker engine")
	f.StringVar(&p.driver, "driver", config.DefaultPlugin, "`socket` of overlayd's Docker driver (docker.plugin in its configuration)")
	f.StringVar(&p.program, "plugin", "", "`path` of overlayd-swarm (default: beside overlayctl)")
}

// relay reads the plugin's executable.
func (p *pluginFlags) relay() ([]byte, error) {
	path, err := findBeside(swarmProgram, p.program)
	if err != nil {
		return nil, err
	}
	relay, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the plugin executable: %w", err)
	}
	return relay, nil
}

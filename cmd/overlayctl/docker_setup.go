package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	docker "github.com/overlayd/overlayd/cmd/internal/docker/plugin"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/loop"
)

// bootTime is how long a setup with a token waits for the daemon and the engine, which cloud-init may just have installed.
const bootTime = 30 * time.Second

// dockerSetup is one run of `overlayctl docker setup`.
type dockerSetup struct {
	*app
	pluginFlags
	place       place
	token, file string
	remotes     []string
	encrypt     bool
	warned      []string // by the join

	api    *api.Client
	docker dockerapi.Client
	swarm  dockerapi.Swarm
}

func (a *app) dockerSetupCommand() *cobra.Command {
	s := &dockerSetup{app: a}
	cmd := &cobra.Command{
		Use:   "setup [--token TOKEN HOST:PORT...]",
		Short: "Set up this Docker host and print the command for the other hosts",
		Long: `setup creates a cluster or joins one, and installs the Docker plugins. It does not
restart the engine or any container, and you can run it again.

Run it without arguments on the first host; in a Swarm, on a manager. It prints
the command for the other hosts, which also works in cloud-init. A cluster that
setup creates follows the nodes of the Swarm: see overlayctl docker follow.

setup warns if networks would cross the public internet in clear text. Give
--encrypt-networks on the first host to prevent that.`,
		Example:           "  overlayctl docker setup\n  overlayctl docker setup --token-file token 192.0.2.1:7789",
		ValidArgsFunction: completeNothing(),
		Args: func(_ *cobra.Command, args []string) error {
			if s.token != "" && s.file != "" || (s.token+s.file == "") != (len(args) == 0) {
				return errors.New("to join, setup needs either --token or --token-file, and the address of a manager: " +
					"`overlayctl docker setup` on a manager prints the command")
			}
			if s.encrypt && len(args) > 0 {
				return errors.New("--encrypt-networks is a setting of the whole cluster: give it to setup on a manager, without a token")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			s.token, err = a.tokenOf(s.token, s.file)
			if err != nil {
				return err
			}
			return a.within(cmd.Context(), bootTime+changeTimeout+engineTimeout, func(ctx context.Context, c *api.Client) error {
				s.remotes, s.api, s.docker = args, c, dockerapi.Waking(s.engine)
				return s.run(ctx)
			})
		},
	}
	tokenFlags(cmd, &s.token, &s.file)
	cmd.Flags().BoolVar(&s.encrypt, encryptNetworksFlag, false, encryptNetworksHelp)
	s.place.flags(cmd)
	s.pluginFlags.add(cmd)
	return cmd
}

func (s *dockerSetup) say(format string, args ...any) {
	fmt.Fprintf(s.stdout, format+"\n", args...) // a closed pipe must not end the setup half way
}

func (s *dockerSetup) run(ctx context.Context) error {
	relay, err := s.relay()
	if err != nil {
		return err
	}
	var status *overlaydv1.ClusterStatus
	booting, cancel := context.WithTimeout(ctx, bootTime)
	defer cancel()
	loop.Until(booting, time.Second, func() bool {
		status, err = s.inspect(ctx)
		return err == nil || s.token == ""
	})
	if err != nil {
		return err
	}
	self, err := s.enterCluster(ctx, status)
	if err != nil {
		return err
	}
	if err := s.secure(ctx); err != nil {
		return err
	}
	// The other hosts can join a cluster whose first host has no plugin.
	err = s.installPlugins(ctx, relay)
	err = cmp.Or(err, s.createBridge(ctx))
	return cmp.Or(err, s.advise(ctx, self))
}

// secure applies --encrypt-networks, and warns of what would cross the public internet in clear text.
func (s *dockerSetup) secure(ctx context.Context) error {
	if s.encrypt {
		if _, err := s.setEncryptNetworks(ctx, s.api, true); err != nil {
			return err
		}
	}
	res, err := s.api.GetSettings(ctx, &overlaydv1.GetSettingsRequest{})
	if lacksSettings(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if res.GetSettings().GetEncryptNetworks() {
		s.say("New networks are %s.", newNetworksText(true))
	}
	return s.warn(slices.DeleteFunc(res.Warnings, func(w string) bool { return slices.Contains(s.warned, w) }))
}

func (s *dockerSetup) installPlugins(ctx context.Context, relay []byte) error {
	failed := func(name string, err error) error {
		_, missing := os.Stat(filepath.Dir(s.driver))
		return fmt.Errorf("this host is in the cluster, but runs no Swarm tasks on its networks: %w. "+
			"%s. Then run `docker plugin rm --force %s`, and this command again",
			err, pluginFix(err.Error(), filepath.Dir(s.driver), missing == nil), name)
	}
	if err := docker.InstallStack(ctx, s.engine, s.driver, relay); err != nil {
		return failed(dockerapi.StackDriver, err)
	}
	s.say("The plugin %s is enabled. It creates the networks of stacks.", dockerapi.StackDriver)
	if s.swarm.Member() {
		if err := docker.InstallSwarm(ctx, s.engine, s.driver, relay); err != nil {
			return failed(docker.SwarmDriver, err)
		}
		s.say("The plugin %s is enabled. It offers the networks of overlayctl as NAME_swarm.", docker.SwarmDriver)
	}
	return nil
}

// pluginFix returns the cause and the fix for the engine's error about a plugin. The plugin mounts folder.
func pluginFix(text, folder string, exists bool) string {
	has := func(part string) bool { return strings.Contains(text, part) }
	switch {
	case !exists:
		return fmt.Sprintf("The folder %s of overlayd's Docker driver does not exist. "+
			"Check docker.plugin in the daemon's configuration, and give that socket with --driver", folder)
	case has("mounting") && has(folder):
		return fmt.Sprintf("The engine cannot mount %s, as happens if it is rootless, a snap or in a container. "+
			"Run it as root on the host, or share that folder with it", folder)
	case has("no space left"):
		return "The engine's disk is full. Free some space in its data directory"
	case has(swarmProgram) && has("permission denied"):
		return "The engine may not execute the plugin. " +
			"Mount its data directory without noexec, or look for a denial by SELinux or AppArmor in the kernel's log"
	case has("dial unix") && has("net.sock"), has("exec format error"):
		return fmt.Sprintf("The plugin's program ended at once, and dockerd has logged why. "+
			"Use a static %s for this CPU, as in the package or from `make build`", swarmProgram)
	}
	return "A plugin is a container, so check that `docker run` works on this host, and see the log of dockerd"
}

// inspect asks the engine and the daemon. The status is nil outside a cluster.
func (s *dockerSetup) inspect(ctx context.Context) (_ *overlaydv1.ClusterStatus, err error) {
	s.swarm, err = s.docker.Swarm(ctx)
	if err != nil {
		advice := dockerapi.Advice(err, "start it and run this as root, or give its socket with --engine")
		return nil, fmt.Errorf("no Docker engine answers on %s: %s: %w", s.engine, advice, err)
	}
	res, err := s.api.GetClusterStatus(ctx, &overlaydv1.GetClusterStatusRequest{})
	if kind, _ := api.Info(err); kind == overlaydv1.ErrorInfo_KIND_NOT_MEMBER {
		return nil, nil
	}
	return res.GetStatus(), err
}

// enterCluster creates or joins a cluster, unless this host is in one. It returns this node.
func (s *dockerSetup) enterCluster(ctx context.Context, status *overlaydv1.ClusterStatus) (*overlaydv1.Node, error) {
	advertise := s.place.advertise
	if len(advertise) == 0 && status.GetClusterId() == "" {
		var err error
		advertise, err = s.swarmAddress(ctx)
		if err != nil {
			return nil, err
		}
	}
	switch {
	case status.GetClusterId() != "":
		if len(s.place.underlay) > 0 {
			s.say("--underlay applies only when a host enters a cluster; overlayctl node update --underlay changes it.")
		}
		s.say("%s is already a %s of the cluster %s.", status.Node.GetName(), status.Node.GetRole(), status.ClusterId)
		if s.token != "" {
			s.say("The token was not used. To join another cluster, run `overlayctl leave` first.")
		}
		return status.Node, nil
	case s.token != "":
		res, err := s.place.join(s.api, ctx, &overlaydv1.JoinRequest{
			Token:     s.token,
			Remotes:   withSwarmManagers(s.remotes, s.swarm),
			Advertise: advertise,
			Underlay:  s.place.underlay,
			Name:      s.place.name,
		})
		if err != nil {
			return nil, err
		}
		s.say("%s has joined the cluster %s as a %s.%s", res.Node.GetName(), res.ClusterId, res.Node.GetRole(),
			natNote(res.Node)+warning(res.Node))
		s.warned = res.Warnings
		return res.Node, s.warn(res.Warnings)
	case s.swarm.Member() && !s.swarm.ControlAvailable:
		return nil, errors.New("this host is a worker of its Swarm: " +
			"run `overlayctl docker setup` on a manager, and then the command that it prints here")
	}
	if other := s.nodeWithPlugin(ctx); other != "" {
		return nil, fmt.Errorf("the Swarm node %q is set up already, and a second cluster would not reach it: "+
			"run `overlayctl docker setup` on a manager of its cluster for the command to join; to start anew, run `overlayctl init` first",
			other)
	}
	req := &overlaydv1.InitRequest{Advertise: advertise, Underlay: s.place.underlay, Name: s.place.name}
	if s.encrypt { // at once, because the daemon may find Docker's networks as soon as the cluster exists
		req.EncryptNetworks = &s.encrypt
	}
	res, err := s.place.init(s.api, ctx, req)
	if err == nil {
		s.say("Created the cluster %s, with %s as its first manager.", res.ClusterId, res.Node.GetName())
		s.follow(ctx)
	}
	return res.GetNode(), err
}

// swarmAddress returns the address at which Docker's overlay reaches this host, if it is in a Swarm. The containers' traffic then
// stays on the network that the operator has chosen for it.
func (s *dockerSetup) swarmAddress(ctx context.Context) ([]string, error) {
	management, err := netip.ParseAddr(s.swarm.NodeAddr)
	if err != nil || management.IsLoopback() {
		return nil, nil
	}
	advertised, errPeers := s.docker.OverlayPeers(ctx)
	data, err := s.docker.DataPathAddresses(ctx)
	if err := cmp.Or(errPeers, err); err != nil {
		return nil, fmt.Errorf("the engine does not tell the address of its data path: give that address with --advertise: %w", err)
	}
	address := dataPathAddress(management, advertised, data, sourceFor)
	if address != management {
		s.say("The Swarm has a data path of its own, so overlayd uses %v too.", address)
	}
	return []string{address.String()}, nil
}

// dataPathAddress finds this host's value of --data-path-addr among the data path addresses of some nodes. If those lack this host, it
// takes the source of the route to another node's.
func dataPathAddress(management netip.Addr, advertised, data []netip.Addr, source func(to netip.Addr) netip.Addr) netip.Addr {
	if slices.Contains(data, management) {
		return management
	}
	for _, a := range data {
		if source(a) == a {
			return a
		}
	}
	for _, a := range data {
		if !slices.Contains(advertised, a) && source(a).IsValid() {
			return source(a)
		}
	}
	return management
}

// sourceFor returns an invalid address without a route.
func sourceFor(to netip.Addr) netip.Addr {
	r, err := route.Lookup(route.Flow{Dst: to})
	if err != nil {
		return netip.Addr{}
	}
	return r.Src
}

// follow makes a new cluster follow the Swarm. The cluster works without that, so a failure does not end the setup.
func (s *dockerSetup) follow(ctx context.Context) {
	if _, err := s.api.FollowSwarm(ctx, &overlaydv1.FollowSwarmRequest{}); err != nil && s.swarm.Member() {
		s.say("Warning: the cluster does not follow the Swarm (%s). Run `overlayctl docker follow`.", api.Message(err))
	} else if s.swarm.Member() {
		s.say("The cluster follows the Swarm: docker node promote, demote and rm apply to both.")
	}
}

// withSwarmManagers appends the Swarm's managers to remotes, so that a command in cloud-init outlasts the hosts that it names. The
// token names the cluster's CA, so a host outside the cluster never sees its secret.
func withSwarmManagers(remotes []string, swarm dockerapi.Swarm) []string {
	const most = 16 // the daemon refuses more
	_, port, err := net.SplitHostPort(remotes[0])
	for _, m := range swarm.RemoteManagers {
		remote, _, _ := net.SplitHostPort(m.Addr)
		if a, _ := netip.ParseAddr(remote); !a.IsGlobalUnicast() || m.NodeID == swarm.NodeID {
			continue
		}
		if err == nil {
			remote = net.JoinHostPort(remote, port)
		}
		if len(remotes) < most && !slices.Contains(remotes, remote) {
			remotes = append(remotes, remote)
		}
	}
	return remotes
}

// nodeWithPlugin returns the name of another Swarm node that has the plugin, or "".
func (s *dockerSetup) nodeWithPlugin(ctx context.Context) string {
	nodes, _ := s.docker.Nodes(ctx) // it fails outside a Swarm
	for _, n := range nodes {
		if n.ID != s.swarm.NodeID && n.HasPlugin(dockerapi.StackDriver) {
			return n.Description.Hostname
		}
	}
	return ""
}

// advise prints the next steps.
func (s *dockerSetup) advise(ctx context.Context, self *overlaydv1.Node) error {
	switch {
	case self.GetRole() == api.RoleManager || !s.swarm.ControlAvailable:
	case followedSwarm(ctx, s.api).GetFollowing():
		s.say("This host is a Swarm manager, so the cluster promotes it within seconds.")
	default:
		s.say("\nThis host is a Swarm manager. So that it can update services, run this on a manager of overlayd:\n\n"+
			"    overlayctl node promote %s", self.GetName())
	}
	if self.GetRole() != api.RoleManager || s.token != "" {
		return nil
	}
	res, err := s.api.GetTokens(ctx, &overlaydv1.GetTokensRequest{})
	if err != nil {
		return err
	}
	line := func(where, token string) {
		s.say("\nRun this on %s:\n\n    overlayctl docker setup --token %s %s",
			where, token, strings.Join(s.reachable(self, res.Tokens.GetRemotes()), " "))
	}
	if s.swarm.Managers > 1 {
		line("each other Swarm manager", res.Tokens.GetManager())
		line("each Swarm worker", res.Tokens.GetWorker())
	} else {
		line("each other host", res.Tokens.GetWorker())
	}
	s.say("\nOpen these ports between the hosts: %d/tcp, %d/tcp, %[2]d/udp and %d/udp.", self.ControlPort, self.GossipPort, self.VxlanPort)
	if s.swarm.Member() {
		s.say("Then run `overlayctl docker migrate --in-place`, which moves running services with one short outage.")
		s.say("For a new stack, set `driver: %s` for the networks of its file.", dockerapi.StackDriver)
		return nil
	}
	s.say("Then set `driver: %s` for the networks of your Compose file.", docker.Driver(s.driver))
	s.say("With `driver_opts: {overlayd.mode: bridge}`, names and addresses work as on Docker's bridge.")
	s.say("Docker does not change a network that exists, so run `docker compose down` first.")
	return nil
}

// reachable appends this node's other addresses to remotes, because its first address is private behind NAT.
func (s *dockerSetup) reachable(self *overlaydv1.Node, remotes []string) []string {
	for _, a := range self.Addresses {
		if remote := net.JoinHostPort(a, fmt.Sprint(self.ControlPort)); !slices.Contains(remotes, remote) {
			remotes = append(remotes, remote)
		}
	}
	return remotes
}

//go:build e2e

package edge

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestMain(m *testing.M) { rig.Main(m, func() error { return rig.Install() }) }

// cluster has a node at each site, with one container on an encrypted network.
type cluster struct {
	t     *testing.T
	sites []*site
}

// newCluster makes the first sites managers. All join by the name of the first.
func newCluster(t *testing.T, plans []sitePlan, managers int) *cluster {
	linktest.Root(t)
	linktest.Need(t, "ip", "tc", "nft")
	c, world := &cluster{t: t}, newInternet(t)
	for i, p := range plans {
		c.sites = append(c.sites, world.addSite(i, p))
	}
	t.Cleanup(c.describeFailure)
	for _, s := range c.sites {
		c.start(s)
	}
	first, advertise := c.sites[0], ""
	if first.router == forwarding {
		advertise = "--advertise " + first.dnsName()
	}
	first.Sh(`overlayctl init --encrypt-networks %s
		overlayctl network create blue --subnet 10.42.0.0/24
		overlayctl network inspect blue | grep 'encrypted *yes'
		for role in manager worker; do overlayctl token show $role --quiet >$role.token; done`, advertise)
	for i, s := range c.sites {
		switch {
		case i >= managers:
			s.Sh("overlayctl join --token-file worker.token %s:7789", first.dnsName())
		case i > 0:
			s.Sh("overlayctl join --token-file manager.token %s:7789", first.dnsName())
		}
		s.Until("overlayctl network inspect blue")
		s.Sh("ip netns add c; overlayctl endpoint add blue --netns c --name c%d --ip %v", i+1, containerAddress(i))
	}
	return c
}

func containerAddress(site int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 42, 0, byte(11 + site)})
}

func (c *cluster) start(s *site) {
	c.t.Helper()
	var err error
	s.daemon, err = s.StartDaemon(rig.DaemonSpec{})
	linktest.Must(c.t, err)
}

// read sends a request that changes nothing to a site's daemon.
func read[Req, Res any](s *site, method func(*api.Client, context.Context, *Req) (*Res, error)) (*Res, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	client := api.NewClient(s.Socket())
	defer client.Close()
	return method(client, ctx, new(Req))
}

// allReady fails if the first manager does not count a node as ready.
func (c *cluster) allReady() error {
	res, err := read(c.sites[0], (*api.Client).ListNodes)
	for _, n := range res.GetNodes() {
		if n.Status != "ready" {
			return fmt.Errorf("the manager lists %s as %s", n.Name, n.Status)
		}
	}
	return err
}

// isDirect reports whether both ends of a pair use a direct path that answers.
func (c *cluster) isDirect(p pair) bool {
	uses := func(from, to *site) bool {
		res, err := read(from, (*api.Client).ListPeers)
		linktest.Must(c.t, err)
		for _, peer := range res.Peers {
			if peer.Node == to.Name && peer.Path == "direct" {
				return answers(peer)
			}
		}
		return false
	}
	return uses(c.sites[p.from], c.sites[p.to]) && uses(c.sites[p.to], c.sites[p.from])
}

func answers(peer *overlaydv1.Peer) bool {
	for _, c := range peer.Candidates {
		if c.Remote == peer.RemoteAddress && c.State == "reachable" {
			return true
		}
	}
	return false
}

// describeFailure prints what each node sees. rig adds the logs.
func (c *cluster) describeFailure() {
	if !c.t.Failed() {
		return
	}
	for _, s := range c.sites {
		out, _ := s.Try("ip -brief address show eth0; timeout 10 overlayctl peers || true; timeout 10 overlayctl node ls")
		c.t.Logf("%s:\n%s", s.Name, out)
	}
}

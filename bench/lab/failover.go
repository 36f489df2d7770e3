package lab

import (
	"context"
	"fmt"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// Failover parameters.
const (
	streamRate = 500 // datagrams per second
	streamSize = 200 // bytes
	// streamTime normally outlasts the election and recovery. If not, another stream follows immediately.
	streamTime  = 8 * time.Second
	streamAhead = 500 * time.Millisecond // traffic time before the leader is killed
	// newNetwork is too long for a scenario's network name, so it cannot collide with one.
	newNetwork = "after-failover"
)

// failover kills the leader of the cluster while containers on other hosts talk, and brings it back.
func (d *demo) failover(ctx context.Context) error {
	n := failoverNetwork(d.lab)
	if n == nil {
		return nil
	}
	d.Section("The leader dies",
		fmt.Sprintf("Two containers exchange %d datagrams a second. The daemon of a third host, which leads the cluster, is killed. "+
			"No datagram may be lost, another manager has to take over, and changes have to work again.", streamRate))
	leader, err := d.findLeader(ctx)
	if err != nil {
		return err
	}
	var others []testbed.Station
	for _, s := range d.lab.Stations(n.Name) {
		if s.Host != leader {
			others = append(others, s)
		}
	}
	from, to := others[0], others[len(others)-1]
	printCommand(d.Page, time.Since(d.start), from.Name(), "(sends to "+to.Name()+" from now on)")
	talking, cancel := context.WithCancel(ctx)
	defer cancel()
	end := talk(talking, load.UDPConfig{From: from, To: to, Address: to.Addrs[0], Size: streamSize, Rate: streamRate, Duration: streamTime})
	err = pause(ctx, streamAhead)
	if err == nil {
		err = d.replaceLeader(ctx, leader, from, to)
	}
	if err == nil {
		err = d.restartLeader(ctx, leader, from, n)
	}
	if err != nil {
		cancel()
	}
	said, serr := end()
	if err != nil {
		return err
	}
	allArrived := said.Sent > 0 && said.Received == said.Sent
	intact := said.Corrupt == 0 && said.Duplicate == 0
	d.check(serr == nil && allArrived && intact,
		fmt.Sprintf("nothing lost, damaged or duplicated from %s to %s in these %.0f s", from.Name(), to.Name(), said.SendTime.Seconds()),
		fmt.Sprintf("%s of %s datagrams arrive, %d damaged, %d duplicated%s",
			grouped(said.Received), grouped(said.Sent), said.Corrupt, said.Duplicate, because(serr)))
	return nil
}

// findLeader waits until all managers are voters, so that the cluster can lose one, and returns the leader's host.
func (d *demo) findLeader(ctx context.Context) (*testbed.Host, error) {
	asked := d.lab.Host(d.lab.Scenario().ClusterHosts()[0].Name)
	var st *overlaydv1.ClusterStatus
	want := d.lab.Scenario().Managers()
	err := testbed.Await(ctx, "all managers to vote", func(ctx context.Context) (ok bool, err error) {
		st, err = asked.ClusterStatus(ctx)
		return testbed.Voters(st) == want && d.lab.Host(st.GetLeader()) != nil, err
	})
	if err != nil {
		return nil, err
	}
	d.check(true, fmt.Sprintf("%d managers that vote, of which %d may be lost", want, (want-1)/2),
		fmt.Sprintf("%d that vote, led by %s", testbed.Voters(st), st.GetLeader()))
	return d.lab.Host(st.GetLeader()), nil
}

// replaceLeader kills the leader, waits for a new one and checks that a network can be created.
func (d *demo) replaceLeader(ctx context.Context, leader *testbed.Host, from, to testbed.Station) error {
	if err := leader.KillOverlayd(); err != nil {
		return err
	}
	start := time.Now()
	next := ""
	err := testbed.Await(ctx, "another leader than "+leader.Name(), func(ctx context.Context) (bool, error) {
		st, err := to.Host.ClusterStatus(ctx)
		next = st.GetLeader()
		return next != "" && next != leader.Name(), err
	})
	if err != nil {
		return err
	}
	d.check(true, "another leader than "+leader.Name(), fmt.Sprintf("%s leads, after %.1f s", next, time.Since(start).Seconds()))
	if _, err := to.Host.Overlayctl(ctx, "network", "create", newNetwork); err != nil {
		return err
	}
	a, b := d.lab.Container(from.Name()), d.lab.Container(to.Name())
	for _, c := range []*testbed.Container{a, b} {
		if err := c.Attach(ctx, newNetwork, nil); err != nil {
			return err
		}
	}
	if err := d.lab.AwaitKnown(ctx, newNetwork); err != nil {
		return err
	}
	r, err := load.Ping(ctx, load.PingConfig{From: a, To: b.Overlays(newNetwork)[0], Count: pingCount, Timeout: pingWait})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	d.check(err == nil && r.Received > 0, fmt.Sprintf("%s to reach %s on the new network", a.Name(), b.Name()),
		fmt.Sprintf("%d of %d pings answered%s", r.Received, r.Sent, because(err)))
	return nil
}

// restartLeader restarts the former leader's daemon and checks that its containers are reachable.
func (d *demo) restartLeader(ctx context.Context, h *testbed.Host, from testbed.Station, n *testbed.NetworkSpec) error {
	if err := h.StartOverlayd(ctx); err != nil {
		return err
	}
	start := time.Now()
	for _, s := range d.lab.Stations(n.Name) {
		if s.Host != h {
			continue
		}
		err := testbed.Await(ctx, s.Name()+" to be reached again", func(ctx context.Context) (bool, error) {
			r, err := load.Ping(ctx, load.PingConfig{From: from, To: s.Addrs[0], Timeout: pingWait})
			return r.Received > 0, err
		})
		if ctx.Err() != nil {
			return ctx.Err()
		}
		d.check(err == nil, s.Name()+" to be reached again",
			fmt.Sprintf("an answer after %.1f s%s", time.Since(start).Seconds(), because(err)))
	}
	out, err := h.Overlayctl(ctx, "node", "ls")
	if err != nil {
		return err
	}
	d.quote(out)
	return nil
}

// talk sends UDP streams back to back. The caller must call end, which waits for the current stream and returns the
// totals.
func talk(ctx context.Context, c load.UDPConfig) (end func() (load.UDPResult, error)) {
	stop := make(chan struct{})
	done := make(chan struct{})
	var sum load.UDPResult
	var err error
	go func() {
		defer close(done)
		for err == nil {
			var r load.UDPResult
			r, err = load.UDP(ctx, c)
			sum.Sent += r.Sent
			sum.Received += r.Received
			sum.Corrupt += r.Corrupt
			sum.Duplicate += r.Duplicate
			sum.SendTime += r.SendTime
			select {
			case <-stop:
				return
			default:
			}
		}
	}()
	return func() (load.UDPResult, error) {
		close(stop)
		<-done
		return sum, err
	}
}

// pause waits, or returns the error of ctx.
func pause(ctx context.Context, d time.Duration) error {
	loop.Sleep(ctx, d)
	return ctx.Err()
}

// failoverNetwork returns a network with containers on at least three hosts, so that two survive any failure. It
// returns nil if there is none, or if the cluster has fewer than three managers.
func failoverNetwork(l *testbed.Lab) *testbed.NetworkSpec {
	if l.Scenario().Managers() < 3 {
		return nil
	}
	for i := range l.Scenario().Networks {
		n := &l.Scenario().Networks[i]
		hosts := make(map[*testbed.Host]bool)
		for _, s := range l.Stations(n.Name) {
			if s.MAC != "" { // a container
				hosts[s.Host] = true
			}
		}
		if len(hosts) >= 3 {
			return n
		}
	}
	return nil
}

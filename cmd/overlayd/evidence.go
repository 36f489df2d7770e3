package main

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/engines"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/doctor/collect"
	"github.com/overlayd/overlayd/cmd/internal/doctor/evidence"
	"github.com/overlayd/overlayd/cmd/internal/doctor/history"
	"github.com/overlayd/overlayd/cmd/internal/doctor/rules"
	"github.com/overlayd/overlayd/vtep"
)

// newLossMonitor returns the monitor of the kernel's drops. Its bursts go into the history.
func (n *node) newLossMonitor(disabled []string) *evidence.Monitor {
	cfg := evidence.Config{
		Namespaces: func() []evidence.Namespace {
			host, inner, err := collect.Scan(n.collectOptions())
			if err != nil { // doctor reports it
				return nil
			}
			return evidence.Of(append(inner, host))
		},
		Judge: (&dropJudge{node: n}).judge,
		OnBurst: func(b evidence.Burst) {
			n.history.Add(history.Observation{
				Kind:    history.KindDrops,
				Cause:   b.Cause,
				Subject: b.Namespace.Name,
				Count:   b.Count,
				Over:    b.Over,
			})
		},
	}
	if slices.Contains(disabled, vtep.FeatureDropTracer) {
		cfg.Untraced = "the feature " + vtep.FeatureDropTracer + " is disabled"
	}
	return evidence.NewMonitor(cfg)
}

// dropJudge tells whose firewall rules have dropped packets.
type dropJudge struct {
	node   *node
	recent atomic.Pointer[facts.Snapshot]
}

func (j *dropJudge) judge(namespace uint64, drops []kerneldrops.Drop) []cause.ID {
	// Drops may go on for days, and large rulesets are slow to read. Keeping the snapshot limits that to 1 % of the time.
	const restPerWork, maxAge = 100, 5 * time.Minute
	s := j.recent.Load()
	if s == nil {
		began := time.Now()
		s = j.node.firewallSnapshot()
		j.recent.Store(s)
		time.AfterFunc(min(restPerWork*time.Since(began), maxAge), func() { j.recent.Store(nil) })
	}
	return rules.FirewallEvents(s, namespace, drops)
}

// firewallSnapshot returns what rules.FirewallEvents needs.
func (n *node) firewallSnapshot() *facts.Snapshot {
	o := n.collectOptions()
	o.Engines = engines.Host{} // the names of containers do not matter, and the engine may hang
	s, err := collect.Namespaces(context.Background(), o)
	if err != nil { // doctor reports it
		return new(facts.Snapshot)
	}
	s.Daemon = &facts.Daemon{Port: n.tun.Status().Port}
	if n.member != nil {
		s.Daemon.Nodes = newContacts(n.member.cp, nil).nodes()
	}
	return s
}

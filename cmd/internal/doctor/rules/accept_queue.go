package rules

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

var _ = onLosses(reason("TCP_LISTEN_OVERFLOW"), acceptQueue)

// longAgo is what a socket must have lost in its life for doctor to mention it without having seen a loss.
var longAgo = threshold{20, 0.05}

// acceptQueue reports a TCP listener that drops new connections because one of its queues is full.
func acceptQueue(c *scene) {
	s, open := c.socket(true)
	if !open {
		return
	}
	listener := args{"port": s.Local.Port(), "process": s.Process, "backlog": s.Limit}
	r := c.rise("TcpExtListenOverflows")
	weight := c.weighRise(r, threshold{2, 0.01}, true)
	if weight == "" && longAgo.reached(r.Before) && s.Drops >= longAgo.least {
		weight, r.Recent = api.WeightNotice, facts.Share{}
	}
	if weight != "" {
		full := s.Queued > s.Limit
		inspected := slices.IndexFunc(c.r.Findings, func(f *overlaydv1.Finding) bool {
			return cause.HasCheck(f, cause.CheckContainerListen) && about(f, c.in.Name)
		})
		if full && inspected >= 0 {
			confirm(c.r.Findings[inspected], weight)
			return
		}
		listener["full"], listener["amount"] = full, c.amount(r, "connection attempt")
		if limit := c.setting("net.core.somaxconn")[0]; s.Limit >= limit && limit > 0 {
			listener["sysctl"] = c.sysctl("net.core.somaxconn", max(4096, 2*limit))
		}
		c.add(weight, cause.AcceptQueue.With(listener), nil)
		return
	}
	if r.Recent.Count > 0 || c.Settings["net.ipv4.tcp_syncookies"] != "0" {
		return
	}
	r = c.rise("TcpExtListenDrops")
	listener["amount"], listener["sysctl"] = c.amount(r, "connection attempt"), c.sysctl("net.ipv4.tcp_syncookies", 1)
	c.add(c.weighRise(r, threshold{2, 0.01}, true), cause.SYNQueue.With(listener), nil)
}

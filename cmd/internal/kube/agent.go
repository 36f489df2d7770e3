package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	daemonSocket = "/run/overlayd/overlayd.sock"
	probeAddress = "127.0.0.1:9790" // as in the manifest
	stepTime     = 30 * time.Second // limits one step of a loop
	// A loop that keeps failing pauses for a tenth of that time, up to longestPause.
	longestPause = 10 * time.Second
)

// Run runs the agent until ctx is done. It leaves the node's network in place when it returns.
func Run(ctx context.Context, log *slog.Logger) error {
	klog.SetSlogLogger(slog.New(slog.DiscardHandler)) // the agent reports failed requests, with the remedy
	namespace, node := os.Getenv("POD_NAMESPACE"), os.Getenv("NODE_NAME")
	config, err := rest.InClusterConfig()
	if err == nil && (namespace == "" || node == "") {
		err = errors.New("POD_NAMESPACE or NODE_NAME is not set")
	}
	if err != nil {
		return fmt.Errorf("%w: run it by `kubectl apply -f docs/deploy/kubernetes.yaml`", err)
	}
	p := &problems{node: node, log: log, bySource: map[string][]*report{}}
	c, err := newClient(config, namespace, node, p)
	if err != nil {
		return fmt.Errorf("set up the client for the API server: %w", err)
	}
	daemon := api.NewClient(daemonSocket)
	defer daemon.Close()
	log.Info("starting", "node", node, "version", api.BuildVersion().Version)

	g, ctx := errgroup.WithContext(ctx)
	start := func(name string, every time.Duration, step func(context.Context) error) {
		g.Go(func() error { repeat(ctx, every, step, func(err error) { p.set(name, err) }); return nil })
	}
	for _, w := range []watched{c.nodes, c.secrets, c.policies} {
		g.Go(func() error { w.RunWithContext(ctx); return nil })
	}
	var ready atomic.Bool
	g.Go(func() error { return serveProbe(ctx, ready.Load) })
	network := &podNetwork{kube: c, daemon: daemon, log: log}
	policies := &enforcer{kube: c, daemon: daemon, problems: p, file: netpolicy.PodFile(daemonSocket), gate: network.setGate}
	g.Go(func() error { return serveDaemon(ctx, &workloads{kube: c}, p, policies) })
	start("events", time.Second, func(ctx context.Context) error { return p.post(ctx, c) })
	v, err := readVariables(os.Getenv)
	if err != nil { // the pod does not become ready, so a rollout stops at this node
		p.set("settings", &problem{reason: "InvalidSetting", text: err.Error()})
	} else if cache.WaitForCacheSync(ctx.Done(), c.nodes.HasSynced, c.secrets.HasSynced) {
		v.policy = choosePolicyMode(v.policy, node, c.cachedNodes())
		log.Info("network policy", "mode", v.policy)
		g.Go(func() error { policies.run(ctx, v.policy); return nil })
		j := &joiner{kube: c, daemon: daemon, variables: v, log: log}
		start("node", time.Second, func(ctx context.Context) error {
			err := reconcileNode(ctx, j, network)
			known, _ := errors.AsType[*problem](err)
			// The remedy for a podCIDR outside the subnet is a rollout, which an unready pod would block.
			ready.Store((err == nil || known != nil && (known.reason == outsideSubnet || known.reason == strayPods)) && caughtUp(ctx, daemon))
			return err
		})
		start("hints", time.Second, func(ctx context.Context) error { return sendHints(ctx, c, daemon) })
		start("leader", time.Second, (&leader{kube: c, daemon: daemon, variables: v, log: log}).reconcile)
		start("doctor", 10*time.Second, (&doctor{kube: c, daemon: daemon, problems: p}).reconcile)
		start("policies", 3*time.Second, (&policyCheck{kube: c, mode: v.policy}).reconcile)
	}
	return g.Wait()
}

// repeat runs a step at intervals. They grow if the step is always slow, as in a large cluster.
func repeat(ctx context.Context, every time.Duration, step func(context.Context) error, report func(error)) {
	worked, took := time.Now(), time.Duration(0)
	loop.Run(ctx, nil, func() time.Duration {
		limited, cancel := context.WithTimeout(ctx, stepTime)
		defer cancel()
		begin, tookBefore := time.Now(), took
		err := step(limited)
		if took = time.Since(begin); ctx.Err() == nil {
			report(err)
		}
		if err == nil {
			worked = time.Now()
			return max(every, min(10*min(took, tookBefore), 3*every))
		}
		return max(every/4, min(time.Since(worked)/10, longestPause))
	})
}

// reconcileNode maintains the pod network also while the membership has a problem, such as a missing permission.
func reconcileNode(ctx context.Context, j *joiner, network *podNetwork) error {
	self := j.kube.self()
	if self == nil {
		return &problem{"NodeDeleted", "the Node of this host is deleted", "restart the kubelet to register it again"}
	}
	err := j.reconcile(ctx, self)
	if errors.Is(err, errWaiting) || err != nil && (j.status == nil || network.host.Host == nil) {
		return err
	}
	return cmp.Or(err, network.reconcile(ctx, self))
}

// caughtUp is false on a manager until it follows a leader. A rollout waits for that, so it never stops two managers.
func caughtUp(ctx context.Context, daemon *api.Client) bool {
	view, err := daemon.GetLocalView(ctx, &overlaydv1.GetLocalViewRequest{})
	return err == nil && (view.Raft == nil || view.Raft.Leader != "")
}

func serveProbe(ctx context.Context, ready func() bool) error {
	l, err := net.Listen("tcp", probeAddress)
	if err != nil {
		return fmt.Errorf("serve the readiness probe: %w: stop the program that has this port", err)
	}
	return serve(ctx, l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !ready() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
}

func serveDaemon(ctx context.Context, w *workloads, p *problems, e *enforcer) error {
	socket := pods.Socket(daemonSocket)
	_ = os.Remove(socket) // of an agent that was killed
	l, err := net.Listen("unix", socket)
	if err == nil {
		err = os.Chmod(socket, 0o600)
	}
	if err != nil {
		return fmt.Errorf("open the socket for the daemon: %w", err)
	}
	_, handler := overlaydv1connect.NewOrchestratorServiceHandler(struct {
		*workloads
		*problems
		*enforcer
	}{w, p, e})
	return serve(ctx, l, handler)
}

func serve(ctx context.Context, l net.Listener, h http.Handler) error {
	srv := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { srv.Close() })()
	if err := srv.Serve(l); ctx.Err() == nil {
		return err
	}
	return nil
}

package kube

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/overlayd/overlayd/cmd/internal/cni/cniconf"
	"github.com/overlayd/overlayd/cmd/internal/kube/netpol"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/policy"
)

const (
	// A pass rests as long as it took, up to longestRest. So constant changes in a large cluster cost half a core at most.
	longestRest = 300 * time.Millisecond
	// lingerCheck is the interval of passes while a deleted pod still has its address.
	lingerCheck = time.Second
)

// enforcer passes the NetworkPolicies to the daemon. It watches Pods and Namespaces only while there are policies.
type enforcer struct {
	kube     *client
	daemon   *api.Client
	problems *problems
	file     string
	gate     func(cniconf.PolicyGate) error // makes new pods wait for AdmitPod

	mu      sync.Mutex // held during a pass
	mode    policyMode // "" until run
	pods    *podWatch  // nil while no policy needs it
	claims  netpol.Claims
	written *policy.World
	loaded  bool // the daemon has confirmed written
	lingers bool // written has a deleted pod
}

// podWatch has the caches of all Pods and Namespaces.
type podWatch struct {
	pods, namespaces watched
	stop             func()
}

func (e *enforcer) watchPods(ctx context.Context) *podWatch {
	ctx, cancel := context.WithCancel(ctx)
	c, running := e.kube, new(sync.WaitGroup)
	w := &podWatch{
		pods:       newWatched(c.core, "pods", "", fields.Everything(), new(corev1.Pod), e.problems, c.policyChanged.Notify),
		namespaces: newWatched(c.core, "namespaces", "", fields.Everything(), new(corev1.Namespace), e.problems, c.policyChanged.Notify),
	}
	running.Go(func() { w.pods.RunWithContext(ctx) })
	running.Go(func() { w.namespaces.RunWithContext(ctx) })
	w.stop = func() {
		cancel()
		running.Wait()
		e.problems.set("watch pods", nil)
		e.problems.set("watch namespaces", nil)
	}
	return w
}

// run follows the API until ctx ends. The rules stay afterwards.
func (e *enforcer) run(ctx context.Context, mode policyMode) {
	former, _ := netpolicy.ReadPods(e.file) // a damaged file is replaced
	e.mu.Lock()
	e.mode, e.claims, e.written = mode, netpol.ClaimsOf(former), former
	e.mu.Unlock()
	retry := loop.Backoff{Min: 50 * time.Millisecond, Max: time.Second}
	loop.Run(ctx, e.kube.policyChanged, func() time.Duration {
		begin := time.Now()
		e.mu.Lock()
		e.follow(ctx)
		err := e.pass(ctx)
		lingers := e.lingers
		e.mu.Unlock()
		if ctx.Err() == nil {
			e.problems.set("policy", err)
		}
		if loop.Sleep(ctx, min(time.Since(begin), longestRest)); err != nil {
			return retry.Fail(time.Now())
		}
		if retry.Reset(); lingers {
			return lingerCheck
		}
		return loop.Idle
	})
}

func (e *enforcer) needed() bool { return e.mode != policyOff && len(e.kube.policies.ListKeys()) > 0 }

// follow starts or stops the watches. e.mu is held.
func (e *enforcer) follow(ctx context.Context) {
	if needed := e.needed(); needed && e.pods == nil {
		e.pods = e.watchPods(ctx)
	} else if !needed && e.pods != nil {
		e.pods.stop()
		e.pods = nil
	}
}

// pass returns nil when the kernel enforces what the caches have. It changes no rule by an incomplete cache. e.mu is held.
func (e *enforcer) pass(ctx context.Context) error {
	if e.mode == "" || e.mode != policyOff && !e.kube.policies.HasSynced() {
		return errWaiting
	}
	w, needed := new(policy.World), e.needed()
	gated := e.gate(e.mode.gate(needed))
	if needed {
		if e.pods == nil || !e.pods.pods.HasSynced() || !e.pods.namespaces.HasSynced() {
			return errors.Join(gated, errWaiting)
		}
		w = e.world()
	}
	e.lingers = needed && netpol.Linger(w, e.written, leased)
	if !reflect.DeepEqual(w, e.written) {
		if err := netpolicy.WritePods(e.file, w); err != nil {
			return err
		}
		e.written, e.loaded = w, false
	}
	if !e.loaded {
		ctx, cancel := context.WithTimeout(ctx, stepTime)
		defer cancel()
		if _, err := e.daemon.ReloadPodPolicies(ctx, new(overlaydv1.ReloadPodPoliciesRequest)); err != nil {
			return daemonProblem("enforce the NetworkPolicies", err)
		}
		e.loaded = true
	}
	return gated
}

func (e *enforcer) world() *policy.World {
	w := &policy.World{Groups: map[string]policy.Labels{}}
	for _, o := range e.kube.policies.List() {
		w.Policies = append(w.Policies, netpol.Policy(o.(*networkingv1.NetworkPolicy), e.mode == policyAudit))
	}
	slices.SortFunc(w.Policies, func(a, b policy.Policy) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Name, b.Name))
	})
	var pods []*netpol.Pod
	for _, o := range e.pods.pods.List() {
		p := o.(*netpol.Pod)
		if w.Groups[p.Namespace] == nil { // a pod counts only with the labels of its namespace, which may arrive later
			namespace, known, _ := e.pods.namespaces.GetByKey(p.Namespace)
			if !known {
				continue
			}
			w.Groups[p.Namespace] = namespace.(*corev1.Namespace).Labels
		}
		pods = append(pods, p)
	}
	w.Subjects = netpol.Subjects(pods, e.claims, e.kube.node)
	return w
}

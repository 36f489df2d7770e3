package kube

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/tools/cache"

	"github.com/overlayd/overlayd/cmd/internal/kube/netpol"
	"github.com/overlayd/overlayd/internal/policy"
)

// changedKeys collects the keys of a cache's objects that have changed. It is safe for concurrent use.
type changedKeys struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (c *changedKeys) add(object any) {
	key, _ := cache.DeletionHandlingMetaNamespaceKeyFunc(object) // the cache has derived it too
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.keys == nil {
		c.keys = map[string]bool{}
	}
	c.keys[key] = true
}

func (c *changedKeys) take() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	keys := slices.Collect(maps.Keys(c.keys))
	c.keys = nil
	return keys
}

// cached returns an object, or nil.
func cached[T any](w watched, key string) *T {
	o, _, _ := w.GetByKey(key)
	object, _ := o.(*T)
	return object
}

// podWatch has the caches of all Pods and Namespaces.
type podWatch struct {
	pods, namespaces watched
	stop             func()
	cluster          *netpol.Cluster // nil until the caches are complete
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

func (w *podWatch) synced() bool { return w != nil && w.pods.HasSynced() && w.namespaces.HasSynced() }

// update passes the objects that have changed to w.cluster. The first call passes all.
func (w *podWatch) update(c *client, state *policy.State, audit bool) {
	first := w.cluster == nil
	if first {
		w.cluster = netpol.NewCluster(c.node, state)
	}
	keys := func(of watched) []string {
		changed := of.changed.take()
		if first {
			return of.ListKeys()
		}
		return changed
	}
	for _, key := range keys(c.policies) {
		var converted *policy.Policy
		if p := cached[networkingv1.NetworkPolicy](c.policies, key); p != nil {
			converted = new(netpol.Policy(p, audit))
		}
		w.cluster.SetPolicy(key, converted)
	}
	for _, name := range keys(c.nodes) {
		w.cluster.SetNode(name, cached[corev1.Node](c.nodes, name))
	}
	for _, name := range keys(w.namespaces) {
		w.cluster.SetNamespace(name, cached[corev1.Namespace](w.namespaces, name))
	}
	for _, key := range keys(w.pods) {
		namespace, name, _ := strings.Cut(key, "/")
		w.cluster.SetPod(namespace, name, cached[netpol.Pod](w.pods, key))
	}
}

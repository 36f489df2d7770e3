package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"github.com/overlayd/overlayd/cmd/internal/apiserver/policies"
	"github.com/overlayd/overlayd/cmd/internal/cni/cniconf"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	largePods, largePolicies, largeNamespaces = 150_000, 1000, 100
	podsPerNode, largeFlows                   = 110, 20_000
	// resultVariable names the file for the metrics of the benchmark's inner process.
	resultVariable = "OVERLAYD_TEST_RESULT"
)

// BenchmarkLargeCluster measures one node of a cluster with 150,000 pods and 1,000 policies, from a watch event to the kernel's
// notification. Only the API server is simulated. Every pod is a peer of a local one, so every change reaches the kernel. The CPU time
// is that of one process with the API server, the agent's enforcer and the daemon's policy service.
func BenchmarkLargeCluster(b *testing.B) {
	linktest.Root(b)
	if file := os.Getenv(resultVariable); file != "" {
		linktest.Must(b, os.WriteFile(file, asJSON(measureLargeCluster(b)), 0o600))
		return
	}
	// All goroutines need the new network namespace.
	file := filepath.Join(b.TempDir(), "result")
	cmd := exec.Command("/proc/self/exe", "-test.run=^$", "-test.bench=^"+b.Name()+"$", "-test.benchtime=1x")
	cmd.Env = append(os.Environ(), resultVariable+"="+file)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if out, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	metrics := map[string]float64{"ns/op": 0}
	result, err := os.ReadFile(file)
	linktest.Must(b, err, json.Unmarshal(result, &metrics))
	for unit, value := range metrics {
		b.ReportMetric(value, unit)
	}
}

func measureLargeCluster(b *testing.B) map[string]float64 {
	linktest.Must(b, netlink.LinkSetUp(linktest.Device(b, "lo")))
	trackFlows(b)
	committed := loop.NewSignal()
	watcher, err := nft.Watch(ruleset.TableName, committed.Notify)
	linktest.Must(b, err)
	defer watcher.Close()
	awaitKernel := func() {
		select {
		case <-committed:
		case <-time.After(2 * time.Minute):
			b.Fatal("a change has not reached the kernel")
		}
	}
	server, begin := largeAPI{"pods": make(chan any), "networkpolicies": make(chan any)}, time.Now()
	e, daemon := startLargeNode(b, server)
	settle := func() {
		e.mu.Lock()
		linktest.Must(b, e.pass(b.Context()))
		e.mu.Unlock()
		time.Sleep(2 * passPause)
		for len(committed) > 0 {
			<-committed
		}
	}
	awaitKernel()
	settle()
	metrics := map[string]float64{"s/start": time.Since(begin).Seconds()}
	runtime.GC() // of the start

	latency := func(name, resource string, changed func(i int) any) {
		var all []float64
		for i := range 11 {
			begin := time.Now()
			server[resource] <- changed(i)
			awaitKernel()
			all = append(all, 1000*time.Since(begin).Seconds())
			settle()
		}
		slices.Sort(all)
		metrics["ms/"+name], metrics["ms/slowest"] = all[len(all)/2], max(metrics["ms/slowest"], slices.Max(all))
	}
	latency("remote-pod", "pods", func(i int) any { return largePod(1000+i, i, largePods+1000+i) })
	latency("local-pod", "pods", func(i int) any { return largePod(i, 500+i, largePods+i) }) // it needs new rules and sets
	latency("policy", "networkpolicies", func(i int) any { return largePolicy(20+i, 8080) })

	const rate, changes = 50, 1000
	begin, used := time.Now(), cpuTime(b)
	var last *corev1.Pod
	for i := range changes {
		n := 2000 + 101*i
		if i%100 == 0 { // far more than this node's share
			n = 50 + i/100
		}
		last = largePod(n, n, largePods+n)
		server["pods"] <- last
		time.Sleep(time.Until(begin.Add(time.Duration(i+1) * time.Second / rate)))
	}
	settle()
	metrics["cores@50/s"] = (cpuTime(b) - used).Seconds() / time.Since(begin).Seconds()
	if w := daemon.World(); len(w.Subjects) != largePods || w.At(netip.MustParseAddr(last.Status.PodIPs[0].IP)) == nil {
		b.Fatal("the daemon has not kept up")
	}
	// Go collects at least every two minutes, which may not have been in that time.
	used = cpuTime(b)
	runtime.GC()
	metrics["cpu-s/GC"] = (cpuTime(b) - used).Seconds()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	metrics["heap-MB"] = float64(memory.HeapAlloc) / 1e6

	log := slog.New(slog.DiscardHandler)
	next := &netpolicy.Pods{File: daemon.File, Rules: ruleset.New(log), Health: health.New(log)}
	begin = time.Now()
	_, err = next.Reload()
	metrics["s/daemon-restart"] = time.Since(begin).Seconds()
	linktest.Must(b, err, next.Rules.Close())
	return metrics
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	linktest.Must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// trackFlows fills the conntrack table, which the daemon searches for released addresses.
func trackFlows(b *testing.B) {
	handle, err := netlink.NewHandle(syscall.NETLINK_NETFILTER)
	linktest.Must(b, err)
	defer handle.Close()
	client, server := net.IP{192, 0, 2, 1}, net.IP{192, 0, 2, 2}
	for port := range uint16(largeFlows) {
		linktest.Must(b, handle.ConntrackCreate(netlink.ConntrackTable, syscall.AF_INET, &netlink.ConntrackFlow{
			FamilyType: syscall.AF_INET, TimeOut: 600,
			Forward: netlink.IPTuple{Protocol: syscall.IPPROTO_UDP, SrcIP: client, SrcPort: 1 + port, DstIP: server, DstPort: 53},
			Reverse: netlink.IPTuple{Protocol: syscall.IPPROTO_UDP, SrcIP: server, SrcPort: 53, DstIP: client, DstPort: 1 + port},
		}))
	}
}

// startLargeNode runs the policy parts of the node n0.
func startLargeNode(b *testing.B, apiServer http.Handler) (*enforcer, *netpolicy.Pods) {
	ctx, log, conflists := b.Context(), slog.New(slog.DiscardHandler), b.TempDir()
	klog.SetSlogLogger(log)
	server := httptest.NewServer(apiServer)
	b.Cleanup(server.Close)
	socket := filepath.Join(b.TempDir(), "socket")
	listener, err := net.Listen("unix", socket)
	linktest.Must(b, err)
	daemon := &netpolicy.Pods{File: netpolicy.PodFile(socket), Rules: ruleset.New(log), Health: health.New(log)}
	_, service := overlaydv1connect.NewPolicyServiceHandler(&policies.Service{Pods: daemon})

	p := &problems{log: log, bySource: map[string][]*report{}}
	c, err := newClient(&rest.Config{Host: server.URL}, "overlayd", "n0", p)
	linktest.Must(b, err)
	e := &enforcer{
		kube: c, daemon: api.NewClient(socket), problems: p, file: daemon.File,
		gate: func(cniconf.PolicyGate) error { return nil }, otherCNI: func() bool { return otherCNIOwns(conflists, nil) },
	}
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	for _, run := range []func(context.Context){daemon.Rules.Run, c.policies.RunWithContext} {
		running.Go(func() { run(ctx) })
	}
	running.Go(func() { _ = serve(ctx, listener, service) }) // the passes would fail
	running.Go(func() { e.run(ctx, policyEnforce) })
	return e, daemon
}

// largeAPI streams the cluster's objects, and then those of a resource's channel.
type largeAPI map[string]chan any

func (a largeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	send := func(kind string, o any) { fmt.Fprintf(w, "{\"type\": %q, \"object\": %s}\n", kind, asJSON(o)) }
	var end metav1.PartialObjectMetadata
	end.ResourceVersion, end.Annotations = "1", map[string]string{metav1.InitialEventsAnnotationKey: "true"}
	resource := path.Base(r.URL.Path)
	switch resource {
	case "pods":
		end.TypeMeta = largePod(0, 0, 0).TypeMeta
		for i := range largePods {
			send("ADDED", largePod(i, i, i))
		}
	case "networkpolicies":
		end.TypeMeta = largePolicy(0, 0).TypeMeta
		for i := range largePolicies {
			send("ADDED", largePolicy(i, 80))
		}
	case "namespaces":
		end.TypeMeta = metav1.TypeMeta{APIVersion: "v1", Kind: "Namespace"}
		for i := range largeNamespaces {
			meta := metav1.ObjectMeta{Name: namespaceOf(i), Labels: map[string]string{corev1.LabelMetadataName: namespaceOf(i)}}
			send("ADDED", corev1.Namespace{TypeMeta: end.TypeMeta, ObjectMeta: meta})
		}
	}
	send("BOOKMARK", end)
	for {
		w.(http.Flusher).Flush()
		select {
		case o := <-a[resource]:
			send("MODIFIED", o)
		case <-r.Context().Done():
			return
		}
	}
}

func namespaceOf(app int) string { return fmt.Sprint("namespace-", app%largeNamespaces) }

func appLabel(app int) map[string]string {
	return map[string]string{"app": fmt.Sprint("app-", app%largePolicies)}
}

// largePod returns pod i. With another address it is a new pod of the same name.
func largePod(i, app, address int) *corev1.Pod {
	p := &corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}}
	p.Namespace, p.Name, p.UID = namespaceOf(i), fmt.Sprint("pod-", i), types.UID(fmt.Sprintf("%036d", address))
	p.Labels, p.Spec.NodeName = appLabel(app), fmt.Sprint("n", i/podsPerNode)
	p.Labels["pod-template-hash"] = fmt.Sprintf("%010d", app%largePolicies)
	p.Status.PodIPs = []corev1.PodIP{{IP: netip.AddrFrom4([4]byte{10, byte(address >> 16), byte(address >> 8), byte(address)}).String()}}
	return p
}

// largePolicy lets an application talk to two others and to a namespace. One of them is open to all pods.
func largePolicy(app, port int) *networkingv1.NetworkPolicy {
	all := new(metav1.LabelSelector)
	peers := []networkingv1.NetworkPolicyPeer{
		{PodSelector: &metav1.LabelSelector{MatchLabels: appLabel(app + largeNamespaces)}},
		{PodSelector: &metav1.LabelSelector{MatchLabels: appLabel(app + 1)}, NamespaceSelector: all},
		{NamespaceSelector: &metav1.LabelSelector{MatchLabels: map[string]string{corev1.LabelMetadataName: namespaceOf(app + 7)}}},
	}
	if app == podsPerNode-1 {
		peers = append(peers, networkingv1.NetworkPolicyPeer{NamespaceSelector: all})
	}
	ports := []networkingv1.NetworkPolicyPort{{Port: new(intstr.FromInt(port))}, {Port: new(intstr.FromInt(443))}}
	p := &networkingv1.NetworkPolicy{TypeMeta: metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"}}
	p.Namespace, p.Name, p.Spec.PodSelector.MatchLabels = namespaceOf(app), fmt.Sprint("policy-", app), appLabel(app)
	p.Spec.Ingress = []networkingv1.NetworkPolicyIngressRule{{From: peers, Ports: ports}}
	p.Spec.Egress = []networkingv1.NetworkPolicyEgressRule{{To: peers, Ports: ports}}
	return p
}

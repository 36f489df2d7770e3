package kube

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/singleflight"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/kube/netpol"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// The live page asks for all pods every few seconds. The list is reused for reuseFor, or for reuseFactor times as long as it took.
const reuseFor, reuseFactor = time.Second, 20

// workloads lists pods and Services when the daemon asks. It watches none, so it costs the API server nothing until then.
type workloads struct {
	kube *client

	listing singleflight.Group // guards the rest
	all     *overlaydv1.ListWorkloadsResponse
	expires time.Time
}

// ListWorkloads implements overlayd.v1.OrchestratorService.
func (w *workloads) ListWorkloads(ctx context.Context, req *overlaydv1.ListWorkloadsRequest) (*overlaydv1.ListWorkloadsResponse, error) {
	if req.Namespace != "" {
		return w.list(ctx, req.Namespace)
	}
	all, err, _ := w.listing.Do("", func() (_ any, err error) {
		if begin := time.Now(); begin.After(w.expires) {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTime) // the next caller gets what took too long for this one
			defer cancel()
			w.all, err = w.list(ctx, "")
			if err == nil {
				w.expires = time.Now().Add(max(reuseFor, reuseFactor*time.Since(begin)))
			}
		}
		return w.all, err
	})
	return all.(*overlaydv1.ListWorkloadsResponse), err
}

func (w *workloads) list(ctx context.Context, namespace string) (*overlaydv1.ListWorkloadsResponse, error) {
	res, slices := new(overlaydv1.ListWorkloadsResponse), map[string][]*discoveryv1.EndpointSlice{}
	starting := map[string]netpol.Claims{}
	for _, n := range w.kube.cachedNodes() {
		starting[n.Name] = netpol.Announced(n)
	}
	return res, cmp.Or(
		each(ctx, w.kube.core, "pods", namespace, func(p *corev1.Pod) {
			pod := &overlaydv1.Pod{Name: p.Namespace + "/" + p.Name}
			ips, _ := starting[p.Spec.NodeName].AddressesOf(netpol.Trim(p))
			pod.Ips = convert.Texts(ips)
			if len(pod.Ips) > 0 && p.Status.Phase != corev1.PodSucceeded && p.Status.Phase != corev1.PodFailed {
				res.Pods = append(res.Pods, pod)
			}
		}),
		each(ctx, w.kube.discovery, "endpointslices", namespace, func(s *discoveryv1.EndpointSlice) {
			name := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
			slices[name] = append(slices[name], s)
		}),
		each(ctx, w.kube.core, "services", namespace, func(s *corev1.Service) {
			if s.Spec.Type != corev1.ServiceTypeExternalName {
				res.Services = append(res.Services, serviceOf(s, slices[s.Namespace+"/"+s.Name]))
			}
		}),
	)
}

func serviceOf(s *corev1.Service, endpoints []*discoveryv1.EndpointSlice) *overlaydv1.PodService {
	out := &overlaydv1.PodService{Name: s.Namespace + "/" + s.Name, Ips: convert.Texts(convert.Addrs(s.Spec.ClusterIPs))}
	byName := map[string]string{}
	for _, p := range s.Spec.Ports {
		byName[p.Name] = fmt.Sprint(p.Port, "/", strings.ToLower(string(p.Protocol)))
		out.Ports = append(out.Ports, byName[p.Name])
	}
	for _, slice := range endpoints {
		targets := map[string]uint32{}
		for _, p := range slice.Ports {
			if p.Name != nil && p.Port != nil {
				targets[byName[*p.Name]] = uint32(*p.Port)
			}
		}
		for _, e := range slice.Endpoints {
			if ips := convert.Addrs(e.Addresses); len(ips) > 0 && (e.Conditions.Ready == nil || *e.Conditions.Ready) {
				out.Backends = append(out.Backends, &overlaydv1.Backend{Ip: ips[0].String(), Ports: targets})
			}
		}
	}
	return out
}

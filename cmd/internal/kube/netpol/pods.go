package netpol

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/overlayd/overlayd/internal/policy"
)

// Pod is what policies need of a pod. It replaces the object in the cache, which is thus small, and rarely changes.
type Pod struct {
	metav1.ObjectMeta // with namespace, name, UID and labels

	Node      string
	StaticUID string // by which the kubelet knows a static pod
	Addresses []netip.Addr
	Ports     []policy.NamedPort
	// Inactive pods have finished, or are in the host's network. Their status still lists addresses.
	Inactive bool
	Started  time.Time // when it got its addresses
}

// Trim converts a pod.
func Trim(p *corev1.Pod) *Pod {
	out := &Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name, UID: p.UID, Labels: p.Labels},
		Node:       p.Spec.NodeName, StaticUID: p.Annotations[corev1.MirrorPodAnnotationKey], Started: p.CreationTimestamp.Time,
		Inactive: p.Spec.HostNetwork || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed,
	}
	for _, ip := range p.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil {
			out.Addresses = append(out.Addresses, a.Unmap())
		}
	}
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodReadyToStartContainers && c.Status == corev1.ConditionTrue {
			out.Started = c.LastTransitionTime.Time
		}
	}
	for i, c := range slices.Concat(p.Spec.Containers, p.Spec.InitContainers) {
		sidecar := c.RestartPolicy != nil && *c.RestartPolicy == corev1.ContainerRestartPolicyAlways
		for _, port := range c.Ports {
			if port.Name != "" && (i < len(p.Spec.Containers) || sidecar) {
				out.Ports = append(out.Ports, policy.NamedPort{
					Name:     port.Name,
					Protocol: protocol(port.Protocol),
					Number:   uint16(port.ContainerPort),
				})
			}
		}
	}
	return out
}

// Is reports whether this is the pod that the kubelet starts, and not a former one of its name. Some runtimes pass no UID.
func (p *Pod) Is(uid string) bool {
	return !p.Inactive && (uid == "" || uid == string(p.UID) || uid == p.StaticUID)
}

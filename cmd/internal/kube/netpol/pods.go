package netpol

import (
	"cmp"
	"maps"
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
				out.Ports = append(out.Ports, policy.NamedPort{Name: port.Name, Protocol: protocol(port.Protocol), Number: uint16(port.ContainerPort)})
			}
		}
	}
	return out
}

// Is reports whether this is the pod that the kubelet starts, and not a former one of its name. Some runtimes pass no UID.
func (p *Pod) Is(uid string) bool {
	return !p.Inactive && (uid == "" || uid == string(p.UID) || uid == p.StaticUID)
}

// Claims has the addresses that the CNI plugin has reported for this node's pods, by UID. The API has them only after the pod's start.
type Claims map[string]claim

type claim struct {
	addresses []netip.Addr
	replaces  []netip.Addr // those in the pod's status, which may be of a former sandbox
}

// Add gives addresses to a pod, and takes them from others. status has those that the API lists for it.
func (c Claims) Add(uid string, addresses, status []netip.Addr) {
	maps.DeleteFunc(c, func(_ string, other claim) bool {
		return slices.ContainsFunc(other.addresses, func(a netip.Addr) bool { return slices.Contains(addresses, a) })
	})
	c[uid] = claim{addresses, status}
}

// ClaimsOf recovers the claims from the world of an earlier process, which may be nil.
func ClaimsOf(w *policy.World) Claims {
	c := Claims{}
	for i := 0; w != nil && i < len(w.Subjects); i++ {
		if s := &w.Subjects[i]; s.Local {
			c[s.ID] = claim{addresses: s.Addresses}
		}
	}
	return c
}

// holds reports whether the pod's status is still the one that the claim replaces, or agrees with it.
func (c claim) holds(p *Pod) bool {
	return len(p.Addresses) == 0 || slices.Equal(p.Addresses, c.replaces) || slices.Contains(c.addresses, p.Addresses[0])
}

// Subjects returns the pods that have addresses, and deletes the claims that have ended. Of several pods that list an address, it
// belongs to the one with a claim, or else to the one that started last.
func Subjects(pods []*Pod, claims Claims, node string) []policy.Subject {
	type candidate struct {
		*Pod
		claimed   bool
		addresses []netip.Addr
	}
	all, held := make([]candidate, 0, len(pods)), map[string]bool{}
	for _, p := range pods {
		switch c, has := claims[string(p.UID)]; {
		case p.Inactive:
		case has && c.holds(p):
			all, held[string(p.UID)] = append(all, candidate{p, true, c.addresses}), true
		default:
			all = append(all, candidate{p, false, p.Addresses})
		}
	}
	maps.DeleteFunc(claims, func(uid string, _ claim) bool { return !held[uid] })
	slices.SortFunc(all, func(a, b candidate) int {
		if a.claimed != b.claimed {
			return map[bool]int{true: -1, false: 1}[a.claimed]
		}
		return cmp.Or(b.Started.Compare(a.Started), cmp.Compare(a.UID, b.UID))
	})
	subjects, taken := make([]policy.Subject, 0, len(all)), make(map[netip.Addr]bool, len(all))
	for _, p := range all {
		s := policy.Subject{ID: string(p.UID), Name: p.Namespace + "/" + p.Name, Group: p.Namespace, Labels: p.Labels, Ports: p.Ports, Local: p.Node == node}
		for _, a := range p.addresses {
			if !taken[a] {
				taken[a], s.Addresses = true, append(s.Addresses, a)
			}
		}
		if len(s.Addresses) > 0 {
			subjects = append(subjects, s)
		}
	}
	return subjects
}

// Linger adds the local pods that w has lost, for as long as their addresses are in use. A pod that is deleted without a grace period
// runs on for a while, and must stay isolated. former may be nil. Linger reports whether it has added one.
func Linger(w, former *policy.World, inUse func(netip.Addr) bool) (added bool) {
	if former == nil {
		return false
	}
	known := map[string]bool{}
	for i := range w.Subjects {
		if s := &w.Subjects[i]; s.Local {
			known[s.ID] = true
		}
	}
	for _, s := range former.Subjects {
		if !s.Local || known[s.ID] || slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return !inUse(a) || w.At(a) != nil }) {
			continue
		}
		if w.Subjects, added = append(w.Subjects, s), true; w.Groups[s.Group] == nil {
			w.Groups[s.Group] = former.Groups[s.Group]
		}
	}
	return added
}

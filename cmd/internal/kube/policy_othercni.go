package kube

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// otherCNIOwns reports whether another pod network has this node. It needs evidence, because the answer true removes rules. dir has
// the conflists, and self may be nil.
func otherCNIOwns(dir string, self *corev1.Node) bool {
	_, err := os.Stat(filepath.Join(dir, filepath.Base(conflist())))
	installed := !errors.Is(err, fs.ErrNotExist)
	_, configured := errors.AsType[*problem](otherNetwork(dir, installed))
	if configured || installed || self == nil {
		return configured
	}
	// Its pods run on when its conflist is deleted.
	blocks, _ := podCIDRs(self)
	_, routed := errors.AsType[*problem](otherRoutes(blocks))
	return routed
}

// networkTraces returns names that may tell which pod network the cluster has had: this node's conflists and devices, and the
// annotations of all Nodes. The latter outlast a reboot, and all nodes see the same.
func networkTraces(dir string, nodes []*corev1.Node) (names []string) {
	files, _ := os.ReadDir(dir) // podNetwork reports the error
	for _, f := range files {
		names = append(names, f.Name())
	}
	devices, _ := net.Interfaces() // without evidence, policies are enforced
	for _, d := range devices {
		names = append(names, d.Name)
	}
	for _, n := range nodes {
		for key := range n.Annotations {
			names = append(names, key)
		}
	}
	return names
}

// comesFromFlannel reports whether the traces are of Flannel alone, which ignores policies. Canal is Flannel with Calico's policies.
func comesFromFlannel(traces []string) bool {
	found := func(word string) bool {
		return slices.ContainsFunc(traces, func(name string) bool { return strings.Contains(name, word) })
	}
	return found("flannel") && !slices.ContainsFunc([]string{"canal", "calico", "cilium"}, found)
}

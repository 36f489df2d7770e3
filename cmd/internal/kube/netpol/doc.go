// Package netpol turns the NetworkPolicies, Pods and Namespaces of Kubernetes into a policy.World.
//
// policies.go converts a NetworkPolicy, and pods.go a Pod. claims.go has the addresses of starting pods. cluster.go decides which pod
// has an address, and what has changed. A Claims and a Cluster need their caller's lock. Only package kube may import the package.
package netpol

// Package netpol turns the NetworkPolicies, Pods and Namespaces of Kubernetes into a policy.World.
//
// policies.go converts a NetworkPolicy, and pods.go decides which pod has an address. The functions are pure, and a Claims needs its
// caller's lock. Only package kube may import the package.
package netpol

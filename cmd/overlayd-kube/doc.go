// Command overlayd-kube makes overlayd the pod network of Kubernetes. It runs beside the daemon in each pod of the DaemonSet in
// docs/deploy/kubernetes.yaml, and takes its settings from the environment. See docs/kubernetes.md, and package kube for its parts
// and goroutines.
package main

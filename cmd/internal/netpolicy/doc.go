// Package netpolicy gathers the input of package policy, and words its decisions.
//
//	network.go  the world of a bridged network, from the cluster's state and this host's records
//	labels.go   the labels of endpoints
//	pods.go     the world of Kubernetes in the daemon; podwriter.go is the side of overlayd-kube, and podfile.go their format
//	hold.go     what stands in for labels and policies that are lost
//	docker.go   what the engine knows of a container
//	words.go    why a packet is denied
//	allow.go    the narrowest rule that would allow it
//
// Any goroutine may use Pods. A Stored and a PodWriter need their caller's lock, and the rest is pure. The package starts no
// goroutines, and must import neither package agent nor anything of Kubernetes.
package netpolicy

// Package netpolicy gathers the input of package policy, and words its decisions.
//
//	network.go  the world of a bridged network, from the cluster's state and this host's records
//	labels.go   the labels of endpoints
//	pods.go     the world of Kubernetes, which overlayd-kube passes to the daemon in a file
//	hold.go     what stands in for labels and policies that are lost
//	docker.go   what the engine knows of a container
//	words.go    why a packet is denied
//	allow.go    the narrowest rule that would allow it
//
// Any goroutine may use Pods. A Stored needs its caller's lock, and the rest is pure. The package starts no goroutines, and must import
// neither package agent nor anything of Kubernetes.
package netpolicy

// Package offload changes the offloads of containers' interfaces and of transit veths.
//
// It acts on the network namespace of the calling thread, starts no goroutines and imports nothing of this module.
package offload

// Package durable replaces files atomically.
//
// Its functions may be called concurrently for different files. It starts no goroutines and imports nothing from this
// module.
package durable

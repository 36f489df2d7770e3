// Package bpf assembles BPF programs and attaches them to the tc hooks of devices.
//
// Programs are written in Go with the assembler of cilium/ebpf, because the repository holds nothing compiled. Program adds
// labels and access to the stack.
//
// A Hook attaches a program without a link, so the program belongs to its device and outlives the process. It uses tcx
// (Linux 6.6) or a classic tc filter. A program keeps its maps alive, so no bpffs is needed.
//
// Functions that take a Hook act on the network namespace of the calling thread. The package starts no goroutines and imports
// only internal/kernel/nldump of this module.
package bpf

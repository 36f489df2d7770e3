// Package routed maintains a host's part of a routed network: the routes to the blocks of other hosts, SNAT, and the MTU and
// source check of the containers that CNI plugins connect. See docs/adr/0024-routed-networks-by-stock-plugins.md.
//
//	host.go       the desired state, and the loop that reconciles it
//	routes.go     the routes to blocks
//	rules.go      the nftables table of a network
//	containers.go finds containers by their routes, and sets their MTU
//
// Routes and rules stay when the process ends. Each Host has a goroutine, and those of its two watches. The package acts on the
// network namespace of the process. It must not import vtep.
package routed

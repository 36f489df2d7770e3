package vtep

// This file is a map of the package for those who change it. doc.go is for those who use it.
//
// A VTEP owns the file descriptors and goroutines between the TAPs of its networks and the UDP sockets of the underlay.
// dataplane/forward decides what happens to each frame.
//
// A VTEP is made of parts. vtep.go connects them, run.go starts their goroutines, and the exported methods call them. A part holds
// only what it uses, and none refers to the VTEP. Each uses only parts above it in this table:
//
//	type         files                     owns                                            lock
//	networkList  list.go, network.go       the networks, by name and in order              its own
//	counters     counters.go, guarding.go  drop counters and samples, also of nftables     its own
//	sockets      sockets.go                the UDP sockets, and the one for each peer      its own
//	workerPool   workers.go, restart.go    the workers                                     one in each worker
//	announcer    announce.go               announcements of addresses that have moved      its own
//	taps         taps.go, queues.go        the TAP and the sandbox of each network         VTEP.change
//	mtus         mtu.go                    the MTU and GSO size of each network            VTEP.change
//	paths        paths.go                  the choice of this host's underlay addresses    VTEP.change
//	tableWriter  mappings.go               each network's peers and mappings               VTEP.change
//	attacher     attach*.go                containers and gateway interfaces               VTEP.change
//	lifecycle    lifecycle.go              the order in which a network comes and goes     VTEP.change
//	reconciler   reconcile.go, follow.go   repairs, and reactions to changes of the host   takes VTEP.change
//
// Where else to look:
//
//   - userspace forwarding: worker.go, tapreader.go, tapsender.go, socketreader.go; queueing by flow: intake.go,
//     interactive.go; frames that wait for a mapping: waits.go; frames from TLS connections: connections.go
//   - the fast path: package internal/datapath; sharing the VXLAN port: sharing.go and package internal/datapath/steer
//   - desired state: spec.go, apply.go (Apply and Prune), validate.go, features.go; package stations (MAC to VTEP)
//   - containers: packages internal/sandbox (bridge, veths, guard rules) and internal/egress (masquerade, DNAT for
//     published ports); resolver.go (DNS); routing.go (routed networks)
//   - remote hosts: peers.go and package internal/peers (addresses, routes, probes, path MTUs, relays), keys.go (encryption);
//     package internal/symmetric (sending through NAT)
//   - for operators: snapshot.go, status.go, peerstatus.go; explain.go and capture.go follow and capture packets with
//     package internal/trace
//
// Run starts these goroutines and waits for them before it returns:
//
//   - worker, Config.Queues of them: handles its share of the TAP queues and receiving sockets. It reads a batch of
//     frames from a TAP queue, has forward.Egress turn it into sends, and hands these to the kernel. It receives a
//     batch from a socket, has forward.Ingress turn it into items, and writes these to the TAPs.
//   - watch, one: when links, addresses or routes change, it derives the MTUs again, moves to another underlay
//     address if necessary, and wakes the prober. It also keeps TAPs in their bridges; see package internal/hostbridge.
//   - ports, one: runs after watch, and tells reconcile which gateway interfaces were modified.
//   - sharing, two: after watch or unknown VNIs, list the other VXLAN devices on the port; see package internal/datapath/steer.
//   - age, one: removes learned MAC addresses that have been silent, and split datagrams that have stayed incomplete.
//   - symmetric, one, and up to two more in a cluster with nodes behind NAT: keep the rule of package internal/symmetric.
//   - announcer, one: tells containers of this host when an IP address has moved to another station.
//   - keys, one: requests keys for encrypted networks and drops expired ones; see package internal/keys.
//   - generation, one from the first encrypted network on: reads the kernel log for the same package.
//   - hooks, tables and heartbeat, one each: keep the fast path up to date; see package internal/datapath/hooks.
//   - reconcile, one: compares the tables with the configured state every two to four seconds while there are
//     networks, and repairs them. It checks a sandbox when the kernel reports a change there, or after some minutes.
//     It retries failed repairs less and less often.
//   - "sandbox watch" of package link, two for each network with a sandbox: started and ended by reconcile, which
//     they wake.
//   - "container watch" of package link, one while there are containers: tells reconcile which containers have
//     changed.
//   - prober, one, of package pathmtu: probes the paths to other VTEPs.
//   - paths, one: applies the results of the prober to addresses and MTUs. The prober itself must answer probes at
//     once, so it does not wait for that.
//   - remind, one for each worker, on a timer while frames wait for mappings: wakes the worker; see waits.go.
//   - await keys, one for a second after a restart; see restart.go.
//   - watchdog, two under systemd: probe the workers and VTEP.change.
//   - halt, one: wakes the workers when the context ends.
//   - "nftables watch" of package nft, one while there are NAT rules: tells reconcile that another program has changed them.
//   - "link watch" of package link, up to three: wake watch.
//
// A change of the NAT rules may start a sweep of the conntrack table; see package ruleset. The VTEP waits for it when it
// ends.
//
// Apply and Close work on up to 16 networks at a time, and wait for these goroutines.
//
// Capture reads packets on the goroutine of its caller.
//
// Networks, peers, stations and containers can be added and removed at any time: see Apply. The TAP of a host network
// is in the host's network namespace. A network with a sandbox has its own namespace, where a bridge connects the TAP
// and one port per container. Package link runs each sandbox operation on a goroutine whose thread enters that
// namespace, and waits for it.
//
// The configured state of a network (types stations.Table, Network, Attachment) is kept apart from its actual state, so
// that reconcile can compare them. The mutex VTEP.change serialises changes, but not sandbox checks. Workers apply a
// change by calling a function between two batches. A descriptor is closed only after its worker has released it, so no
// frame is written to a closed TAP.
//
// One address identifies a remote VTEP in peers and mappings, but the VTEP may be reachable at several: see Node.
// Datagrams go to the address that the prober has chosen, and are accepted from all of them. Interface MTUs follow the
// settled path MTU. During a path MTU search, the packet path makes frames fit.
//
// Workers share forward.Tables, which they read without locks. Each queue of a TAP has a mutex for writing, because a
// TAP may have fewer queues than there are workers. Each worker holds a lock of its own while it sends a batch, so that the
// destinations can be replaced. It also has its own share of the traffic counters.
//
// The package must not import controlplane, cmd or bench.

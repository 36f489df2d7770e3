// Package vtep implements the VXLAN tunnel endpoint. It owns the file descriptors and goroutines between the TAPs of
// its networks and the UDP sockets of the underlay. dataplane/forward decides what happens to each frame.
//
// Where to look:
//
//   - userspace forwarding: worker.go, tapreader.go, socketreader.go; queueing by flow: intake.go; frames that wait for
//     a mapping: waits.go
//   - the fast path: package internal/datapath
//   - desired state: spec.go, apply.go (Apply and Prune)
//   - networks: networks.go (add, remove, peers, mappings), network.go (the TAP), package stations (MAC to VTEP),
//     announce.go
//   - containers: attach.go, and from there packages internal/sandbox (bridge, veths, guard rules) and internal/egress
//     (masquerade, DNAT for published ports); resolver.go (DNS)
//   - MTUs: mtu.go (of a network's interfaces), package internal/peers (what the paths carry)
//   - remote hosts: peers.go and package internal/peers (addresses, routes, probes), keys.go (encryption);
//     this host's addresses: readdress.go; its sockets: endpoint.go and package internal/datapath/steer
//   - repairs: reconcile.go. Start and end: vtep.go, run.go, restart.go, features.go, validate.go
//   - for operators: snapshot.go, status.go; package internal/trace follows and captures packets
//
// Run starts these goroutines and waits for them before it returns:
//
//   - worker, Config.Queues of them: handles its share of the TAP queues and receiving sockets. It reads a batch of
//     frames from a TAP queue, has forward.Egress turn it into sends, and hands these to the kernel. It receives a
//     batch from a socket, has forward.Ingress turn it into items, and writes these to the TAPs.
//   - watch, one: when links, addresses or routes change, it derives the MTUs again, moves to another underlay
//     address if necessary, and wakes the prober.
//   - ports, one: runs after watch, and tells reconcile which gateway interfaces were modified.
//   - sharing, two: after watch or unknown VNIs, list the other VXLAN devices on the port; see package internal/datapath/steer.
//   - age, one: removes learned MAC addresses that have been silent.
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
// TAP may have fewer queues than there are workers. Senders hold a read lock for a batch, so that sockets can be
// replaced.
//
// The package must not import controlplane, cmd or bench. Linux only.
package vtep

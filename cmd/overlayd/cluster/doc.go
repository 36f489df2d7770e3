// Package cluster connects the control plane of a host with its VTEP, and answers the operators' requests about the
// cluster.
//
// A Follower brings changes from the control plane to the VTEP: the addresses of other hosts, the keys of path
// probes, networks, peers and the mappings of endpoints. The VTEP has a network while this host has endpoints on it.
// The Follower keeps a file of the interfaces that are attached on this host, so that a restarted daemon finds them.
// Addresses keeps the addresses of this host in the cluster up to date. A Service answers requests.
//
// Where to look:
//
//   - changes on their way to the VTEP: follow.go; where other hosts are: reach.go; keys of encrypted networks:
//     keyring.go
//   - containers: endpoints.go (requests), attach.go (interfaces), attachments.go (the file), permits.go,
//     published.go and standby.go (ports, also of a container on several networks),
//     containers.go (Docker and CNI), names.go, names_outside.go and aliases.go (DNS)
//   - repairs, and reports to the managers: tidy.go, whereabouts.go
//   - addresses that hosts keep: stock.go (for containers that start without a leader), port.go (the host's own),
//     yield.go (given back), hostentry.go (removed on request)
//   - addresses of this host: candidates.go, readdress.go
//   - other requests: service.go, nodes.go, networks.go, subnets.go, find.go, live.go, authority.go
//
// Follower.Run handles the updates of the control plane in order. A second goroutine, tidy, retries what failed and
// reports to the managers, so that slow answers do not delay updates. A third, keys, asks other nodes for keys of
// encrypted networks, with one more goroutine for each that has not answered yet. All of them end with Run.
// Addresses.Run checks the addresses of the host when its network changes, and every half minute, and proposes
// changed ones to the cluster. Any goroutine may call the other methods. A mutex of the Follower serialises all
// changes of the VTEP.
package cluster

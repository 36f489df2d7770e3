// Package docker makes the networks of the cluster usable by a Docker engine on the same host.
//
// Plugin answers the engine's plugin protocol on a unix socket: it is the network driver and the IPAM driver. Publisher
// makes a Docker network for each network of the cluster, by the engine's own API, and removes it again.
// Bridges tells the DNS servers which of the engine's own networks are internal.
//
// Services of a Swarm need a managed plugin, which the engine runs in a container. InstallSwarm makes it; Relay is what runs there,
// and passes the calls on to Plugin.
//
// The subnet names the network: subnets in a cluster do not overlap, and the engine tells a driver neither the name nor the
// labels of a network. Addresses come from the cluster, so that no two engines give out the same one. The engine connects
// containers to a bridge of its own as well, which is their way to the outside and publishes their ports.
//
// A container is attached in these steps:
//
//	RequestAddress   lease an endpoint of the cluster, for a minute
//	CreateEndpoint   find the lease by its address, answer with its MAC
//	Join             make the interface in the host's namespace, confirm the lease; the engine moves it into the container
//	Leave            nothing: the engine still moves the interface back
//	DeleteEndpoint   remove the interface
//	ReleaseAddress   remove the endpoint from the cluster
//
// On a network that Docker has created, Docker's own IPAM assigns the addresses (created.go). CreateEndpoint then leases the
// endpoint, and DeleteEndpoint removes it.
//
// The engine repeats calls, gives up half way and forgets what it had after a crash, so each call may come at any time and
// any number of times. A call must not ask the engine anything: it holds locks meanwhile, and both would wait for ever.
//
// Plugin.Serve runs a goroutine for each connection. Publisher.Run is one goroutine. Neither depends on the other.
package docker

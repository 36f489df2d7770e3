// Package api is a node's local API: the daemon's server on a unix socket, and the client for operator tools. The
// protocol is overlayd.v1, defined in overlayd/v1/*.proto. The server accepts Connect, gRPC and plain JSON over HTTP,
// so curl works:
//
//	curl --unix-socket /run/overlayd/overlayd.sock -H 'Content-Type: application/json' \
//	    -d '{}' http://overlayd/overlayd.v1.NodeService/GetStatus
//
// JSON uses the proto3 mapping and includes fields with default values. That mapping encodes 64-bit integers as
// strings.
//
// Each service is backed by an interface. The optional ones are offered if the Node implements them:
//
//   - NodeService (Node): status of the local node
//   - SwarmService (Server.WithSwarm): whether the nodes follow a Docker Swarm
//   - DockerService (Server.WithDocker): a subnet for docker_gwbridge
//   - DoctorService (Doctor): problems and their fixes
//   - ExplainService (Explainer): packet traces
//   - LiveService (Live, LocalViewer): cluster statistics, and the node's own view of Raft and gossip
//   - CaptureService (Capturer): packet capture
//   - ClusterService (Cluster): cluster administration
//
// A Cluster receives only validated requests. A validation error names the invalid field. ClusterService rejects
// unknown JSON fields, because it would otherwise silently skip part of a change. The read-only NodeService ignores
// them.
//
// Any process that can connect to the socket can read everything and change the cluster. The socket has mode 0660 in a
// directory with mode 0750, and there is no other authentication. limits.go bounds the time and memory that a caller
// can consume.
//
// Concurrency: a Server calls its Node and Cluster from one goroutine per request, so both must be safe for concurrent
// use. Serve runs net/http's accept loop in one goroutine ("api accept") and waits for it before it returns. It also
// ends net/http's per-connection goroutines. A Client is safe for concurrent use.
//
// The package must not import vtep, or any part of controlplane except its own generated code. The daemon adapts its
// VTEP to Node and the control plane to Cluster.
package api

// Package identity authenticates the nodes of a cluster. It provides the certificate authority (CA), node keys and
// certificates, join tokens, and the TLS configurations that verify them.
//
// A certificate identifies a node by one URI SAN (RFC 5280, section 4.2.1.6): overlayd://CLUSTER/ROLE/NODE. Hostnames
// and addresses are ignored. All keys are ECDSA on P-256 (FIPS 186-5), and connections use TLS 1.3 (RFC 8446). Session
// resumption is off, so every connection is verified against the current credentials.
//
// A Token contains the CA's digest, so a joining host can authenticate the cluster before it sends the secret. A
// manager compares the secret in constant time.
//
// A certificate proves only the membership and role at the time of issue. The caller must check in the state that both
// still hold.
//
// Authority, Key, Credentials, Current and Token redact their secrets for every fmt verb. fmt bypasses the methods of
// unexported struct fields, so do not print a struct that has a Token in one.
//
// The package starts no goroutines. All types are safe for concurrent use. It imports statev1 for the roles, and must
// not import consensus, gossip or state. Package controlplane connects them.
package identity

// Package keyexchangetest has a fake of the VTEP's key store, for tests of the key exchange and of the node agent.
//
// A Store is safe for concurrent use, and starts no goroutines. Product code must not import the package.
package keyexchangetest

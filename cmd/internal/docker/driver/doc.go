// Package driver answers the requests of Docker's network plugin, and adds the networks that Docker creates to the cluster.
//
// Any goroutine may call it, and it starts none. It must not call the engine, which holds locks during a request. It must not
// import package reconcile, which gives it the engine's networks.
package driver

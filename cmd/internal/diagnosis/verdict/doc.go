// Package verdict has the words of `overlayctl explain` that the daemon and the trace without a daemon share: the making of steps,
// the steps for a firewall and for a closed port, and the last sentences.
//
// Its functions are pure, and there are no goroutines. It must not import vtep or the daemon.
package verdict

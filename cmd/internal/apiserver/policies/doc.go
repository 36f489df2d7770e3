// Package policies implements overlayd.v1.PolicyService, and the questions of `overlayctl explain` about network policy.
//
// change.go applies and removes policies, and show.go reads. Any goroutine may call a Service, which starts none. The package must
// not import package explain.
package policies

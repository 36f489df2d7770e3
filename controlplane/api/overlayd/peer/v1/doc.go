// Package peerv1 holds the generated messages that nodes exchange on the control port. peer.proto documents them.
package peerv1

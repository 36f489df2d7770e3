// Package trains switches UDP flows between the fast path and trains (UDP GSO batches that the workers send).
//
// A train costs less for each datagram, but arrives all at once. A program that reads one datagram a call then loses most of
// it: the workers fill the buffer faster than it reads, and take the CPU time that it needs. So datagrams take the fast path
// unless the receiver's host has requested trains. The requester decides on that, and owns the open requests.
//
// Service.Run is the requester, and starts the goroutine "bursts". The package must not import vtep.
package trains

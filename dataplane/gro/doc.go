// Package gro coalesces consecutive frames of a flow into superframes (GSO packets). It is the inverse of
// dataplane/gso.
//
// Terms. An item is one TAP write: a frame or a superframe. Its first piece is the whole first frame. Each further
// piece points to another frame's payload, which is never copied.
//
// Order. Frames of one flow stay in order: a frame that cannot join its flow's open item closes that item. Different
// flows may be reordered within a batch.
//
// A Coalescer belongs to one goroutine and keeps its memory from batch to batch, so that it allocates
// nothing once warm. The package imports the wire formats, the checksum, the parse result and dataplane/gso.
package gro

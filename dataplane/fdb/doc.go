// Package fdb implements the forwarding tables. Table maps a MAC to a VTEP, and Neighbors maps an IP address to a MAC.
// Each network has one of each.
//
// Stations on the local bridge have entries too, with Local as their VTEP.
//
// Reads are lock-free and may run concurrently with writes. Refreshing a known entry is also lock-free, and nearly
// every received frame needs only that. A mutex in each table serialises changes.
//
// Both are open-addressing hash tables. Three rules make lock-free reads safe:
//
//   - A slot keeps its key for the lifetime of its array. Removal only marks the value as dead. A reader that has found
//     its key therefore never sees another key's value.
//   - All mutable state of an entry is one 64-bit word, accessed atomically.
//   - To grow or to discard dead slots, a writer copies the array and publishes the copy.
//
// A table has 256 shards, each with its own array. Growing a table of a million entries therefore moves only a few
// thousand at a time. The outgrown arrays add up to three times the final size, but they contain no pointers and are
// cheap to collect. The hash has a random seed, so a station cannot choose colliding addresses.
//
// The package starts no goroutines and reads no clock: callers pass the time. Within this module it imports only
// dataplane/addr.
package fdb

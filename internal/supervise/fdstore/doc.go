// Package fdstore keeps descriptors in systemd's descriptor store (sd_notify(3)), so that packets wait in the kernel
// during a restart. It owns the descriptors of the previous process until somebody takes them.
//
// The owner of a descriptor gets a Slot, tries Take, otherwise opens and calls Put, and calls Release before it closes.
// A nil Store and its slots do nothing. Any goroutine may use a Store; it starts none. Linux only.
package fdstore

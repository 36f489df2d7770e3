// Package throttle holds a worker's bulk traffic back while interactive programs wait for a core.
//
// A worker with a backlog never sleeps. On a host without an idle core, a program that it has just woken with a request
// then waits for the next scheduler tick, which is 4 ms on many kernels. No queue discipline shortens that, and
// sched_yield does not reach across cgroups. So a throttled worker sleeps briefly between turns of bulk traffic, and
// keeps that traffic waiting until the program has replied to a request.
//
// A worker is throttled only while it has bulk traffic, delivers interactive packets, and is preempted often. It loses at
// most half of its time. docs/adr/0047-workers-queue-by-flow.md has the measurements.
//
// A Throttle belongs to one goroutine, which is locked to its thread. The package starts no goroutines, and imports
// nothing of overlayd. Linux only.
package throttle

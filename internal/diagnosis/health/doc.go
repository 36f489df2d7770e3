// Package health tracks the current problems of a component.
//
// A Tracker owns the set of problems and its lock. It logs a problem when it appears, changes or ends, so a retry loop
// can report every attempt. `overlayctl cluster status` and `overlayctl doctor` list the problems whose Check has a name.
// Any goroutine may use a Tracker. The package starts no goroutine and imports nothing of the module.
package health

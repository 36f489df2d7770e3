// Package cause is the table of causes that `overlayctl doctor`, `explain` and `events` report.
//
// A Cause is an ID with arguments. The table gives each ID its severity, its words and its fix. Code decides by IDs, arguments and
// subjects, and never by a sentence. docs/reference/findings.md is generated from the table.
//
//   - cause.go: a cause, and the finding or the step that reports it
//   - check.go, arguments.go, place.go: the checks, arguments and places of a report, as types
//   - table.go: the entries and their inheritance; each table_ file has those of one subject
//   - columns.go: the properties of an entry by which doctor relates failing attempts to it
//   - template.go: the syntax of the texts
//   - missing.go: the check that fails a test if a text lacks an argument
//
// TestArguments compares the names of arguments in the module's source with the table, also for causes that no test reaches.
// TestNoLiterals refuses code that compares a check or a place with a string literal, or that reads an argument by its name.
//
// The package makes no system calls and starts no goroutines. It imports nothing else of cmd.
package cause

// Package faults holds the script that injects network faults. Lessons and exams have it as the command `fault`, and the tests of
// `overlayctl doctor` and `explain` run the same text. There is no state, and there are no goroutines.
package faults

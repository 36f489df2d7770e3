// Package ratesearch finds the highest packet rate that a path carries without loss, which RFC 2544 calls its throughput (section 26.1).
// It also says whether the path or the test equipment was the limit.
//
// Search.Next is a pure function from the trials so far to the rate of the next one, and Conclude from the trials to the result.
// The caller runs the trials. The package has no state and no goroutines, and imports only the standard library.
package ratesearch

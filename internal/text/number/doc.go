// Package number ignores leading zeros in integers, in flags and in files.
//
// Go's flag parsers and YAML 1.1 read 042 as octal. People and scripts that pad a number mean 42. The explicit prefixes 0x, 0o and 0b
// keep their meaning.
//
// Concurrency: there is no state and there are no goroutines. The package must not import other packages of this module.
package number

// Package lazyregexp compiles a regular expression when it is first used. The programs have a hundred of them in package variables,
// and most runs use few.
//
// A test binary compiles each at once, so a bad pattern fails all tests of its package.
//
// Concurrency: a Regexp is safe for concurrent use. There are no goroutines. The package must not import other packages of this module.
package lazyregexp

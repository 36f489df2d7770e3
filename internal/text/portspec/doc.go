// Package portspec reads and writes published ports in the forms of `docker run -p`.
//
// There is no state and there are no goroutines. The package must not import the planes of this module.
package portspec

// Command layout checks the structure of the module: top-level folders, imports between packages, package comments,
// global state, compressed code, and access to the kernel outside internal/kernel. It prints one line for each finding:
//
//	path:line: what is wrong; what to do
//
// It exits with 1 if there are findings, and with 2 if it cannot read the tree. `make lint` runs it. To run it alone:
//
//	go run ./.ci/layout [module folder]
//
// The rules are in rules.go. Build constraints are ignored, so files for other systems are checked too.
//
// The leading dot of .ci keeps its packages out of `./...`, and so out of the product. Tools need their paths explicitly,
// which the Makefile provides.
//
// The command imports only the standard library, because it must run on a tree that does not compile. There are no goroutines.
package main

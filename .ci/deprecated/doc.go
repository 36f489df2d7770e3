// Command deprecated checks that the daemon uses nothing from files named deprecated*.go. It type-checks the daemon's packages
// without those files, and prints one line for each error. It exits with 1 if there are errors, and with 2 if it cannot load the
// packages. `make lint` runs it. To run it alone, from the root of the module:
//
//	go run ./.ci/deprecated
//
// The daemon's symbol table cannot answer this question. A dependency looks up methods by name, so the linker keeps exported
// methods that nothing calls.
//
// The check does not see a method that is reached only by reflection or a type assertion, or the initializer of an unused variable.
//
// The command imports only the standard library. There are no goroutines.
package main

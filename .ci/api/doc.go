// Command api checks that Go programs written for any release of the module still compile. It
// compares the exported names of each release, which it takes from the git history, with those of the working
// tree. It prints one line per finding and exits 1 if there is any, 2 if it could not compare. `make lint` runs
// it; by hand, from the root of the module:
//
//	go run ./.ci/api
//
// A name that the last release lacks needs a line in added.txt, in a group that begins with its reason. That holds for
// fields and methods, too, but not for generated files. The command prints the missing lines. A release empties the file.
//
// A released name must stay, with its type, its exported fields and its methods. An interface must not gain methods,
// since programs may implement it. A renamed or moved name keeps an alias:
//
//	// Deprecated: use Route.
//	type Way = Route
//
// An alias of a type in an internal package promises the exported fields and methods of that type. The type itself may
// move or change its name.
//
// The generated interfaces of a service are the exception: they gain a method with each new RPC. A program that
// implements a handler embeds the generated Unimplemented type to be ready for that.
//
// An array may grow. Arrays indexed by drop reason do, and programs refer to their length as forward.NumReasons.
//
// As under Go's own compatibility promise, a struct may gain fields. The values of
// constants are not compared.
//
// Like all checks, it imports only the standard library. There are no goroutines.
package main

// Package programtest builds programs for tests, each of them once.
//
// .ci/runner runs every test in a process of its own. These processes share the folder that OVERLAYD_TEST_SHARED names. Without
// that variable a process has its own folder, and its TestMain calls Remove.
//
// All functions are safe for concurrent use. There are no goroutines. The package imports nothing of this module.
package programtest

// Command runner runs the tests of the module in parallel, and reports those that did not run.
//
//	go run ./.ci/runner [-strict] [-alone REGEXP] [-jobs N] [-timeout D] -- 'PASS' ['PASS' ...]
//
// Each argument is one pass, split at spaces:
//
//	[-race] [-run REGEXP] [-skip REGEXP] PACKAGE ...
//
// -run and -skip select top-level tests by name. Most tests wait for timers and packets, so each runs in a process of its own,
// and another one starts whenever a core is idle, up to -jobs at once. They start in the order of passes and packages. The tests
// that -alone matches need idle cores: they run at the end, one at a time.
//
// As root, each test gets PID and mount namespaces with an empty /run and /etc/netns. Tests cannot see each other's processes and
// named network namespaces, and leave none behind. OVERLAYD_TEST_SHARED names a folder for the programs that tests build.
//
// The runner prints one line per package, the output of failed tests, and the times of slow ones. A test is left out if it skipped
// itself in every pass: a test of allocations that skips only under the race detector has run. The last lines say what was left
// out and why, and repeat the messages of failed tests. With -strict a test that is left out is a failure, and so is a pass without
// tests.
//
// The exit code is 0 if all is well, 1 if a test failed or (with -strict) was left out, 2 if the arguments are wrong. On SIGINT or
// SIGTERM the running tests are interrupted, and no more start.
//
// Goroutines: one for each running test. The command must import nothing but the standard library. It lives under .ci for the
// reason given in .ci/layout.
package main

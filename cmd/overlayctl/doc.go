// Command overlayctl is the operator's CLI. It queries the local overlayd over its Unix socket and prints tables, JSON
// or YAML. `overlayctl --help` lists the commands. Each command group has its own file.
//
// The socket path comes from --socket or the environment variable OVERLAYD_SOCKET, and defaults to
// /run/overlayd/overlayd.sock. -o json prints the API response unchanged; `drops --follow -o json` prints one object
// per line. In a cluster, `status` and `network ls` add a "cluster" field. The exit code is 0 for success, 1 for a
// failure, and 2 for a usage error.
//
// run wraps stdout and stderr in a printable.Writer, so no command prints control characters by accident.
//
// `lab` is in bench/lab, and `bench` in bench/compare. They need no daemon on this host, and neither does `cluster
// recover`, which works on the data of a stopped one.
//
// Concurrency: one goroutine, besides those of net/http and bench. The package reaches a running daemon only through
// controlplane/api. It imports vtep only for `uninstall`, which cleans up after a stopped daemon.
package main

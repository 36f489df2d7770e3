// Command overlayctl is the operator's command line. It asks the overlayd of this host over its unix socket, and
// prints tables, JSON or YAML. `overlayctl --help` lists the commands; each group has its file here.
//
// The socket is that of --socket, else of the environment variable OVERLAYD_SOCKET, else /run/overlayd/overlayd.sock.
// With -o json the answer is printed as the API sends it; `drops --follow -o json` prints one object a line. In a
// cluster, `status` and `network ls` have a further field "cluster". The exit code is 0 for success, 1 if something
// failed, and 2 if the command line is wrong.
//
// run wraps stdout and stderr in a printable.Writer, so no command prints control characters by accident.
//
// `lab` is in bench/lab, and `bench` in bench/compare. They need no daemon on this host, and neither does `cluster
// recover`, which works on the data of a stopped one.
//
// Concurrency: one goroutine, besides those of net/http and bench. The package must not import vtep: it knows a
// running daemon only through controlplane/api.
package main

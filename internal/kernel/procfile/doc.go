// Package procfile reads the files of /proc that the daemon polls.
//
// os.ReadFile registers such a file with the poller and asks for its size, which costs more than reading it. The path lookup is
// expensive too: the kernel compares a name below /proc/sys/net with the entries of all network namespaces.
//
// A File is not safe for concurrent use. There are no goroutines. The package imports nothing of this module. Linux only.
package procfile

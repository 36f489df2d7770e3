// Package tools has the small servers and clients that lessons use, so that a lesson needs no web server or load generator on the
// machine. Each is a command of the lesson's shell.
//
// serve has the goroutines of net/http, and one that echoes UDP. connect has one for each connection; all have ended when it
// returns.
package tools

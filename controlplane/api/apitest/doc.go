// Package apitest provides a fake Node and Cluster for tests of API clients. They serve content that the test supplies,
// optionally on a real unix socket.
//
// Concurrency: both are safe for concurrent use. Serve runs the server in one goroutine ("api server") and waits for it
// at the end of the test. Product code must not import this package.
package apitest

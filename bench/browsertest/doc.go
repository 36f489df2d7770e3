// Package browsertest tests web pages in headless Chromium, which must be on the PATH.
//
// Concurrency: the reader goroutine receives DevTools messages until the browser exits. A Browser belongs to its test's
// goroutine. Only tests use the package. It must not import other packages of this module.
package browsertest

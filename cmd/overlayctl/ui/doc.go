// Package ui serves the live page of `overlayctl ui`: embedded static files, and JSON endpoints that the page polls.
//
// Access requires the random token in the URL. A Server accepts only loopback Host headers, which prevents DNS
// rebinding, and forbids cross-origin reads. It forwards only read-only calls to the daemon. The page renders
// user-supplied strings as text, never as HTML.
//
// Concurrency: a Server starts no goroutines besides those of net/http. The page has no build step; `make lint` checks the types of
// its JavaScript (page/jsconfig.json).
//
// The package must not import vtep. All its data comes through controlplane/api.
package ui

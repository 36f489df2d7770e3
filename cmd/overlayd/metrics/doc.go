// Package metrics exports a VTEP's counters to Prometheus.
//
// The package keeps no counters. Each scrape converts the VTEP's snapshots, so metrics and overlayctl always agree.
// Every drop reason is exported even at zero, because an alert on a missing series never fires.
//
// Concurrency: a Collector may be scraped by several callers at once, as its Source allows. Server.Serve runs
// net/http's accept loop in one goroutine ("metrics accept") and joins it before it returns.
//
// No code in this package runs on the data path.
package metrics

// Package fdstoretest plays systemd's descriptor store in tests that run in one process. A Manager has one goroutine,
// which ends with the test. bench/interop tests the real systemd.
package fdstoretest

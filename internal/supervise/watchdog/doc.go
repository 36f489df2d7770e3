// Package watchdog tells systemd that the daemon is alive, as long as all its parts answer (WatchdogSec in
// systemd.service(5)). A nil Watchdog does nothing. Run and each Watch take a goroutine of their caller.
package watchdog

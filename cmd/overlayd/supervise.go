package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/overlayd/overlayd/internal/supervise/handover"
)

// supervise runs this program again as the daemon, with the same arguments.
func supervise(ctx context.Context, socket string, log *slog.Logger) error {
	if os.Getenv("NOTIFY_SOCKET") != "" {
		return usageError{errors.New("--handover is for hosts without systemd: remove the flag, and use `systemctl restart overlayd`")}
	}
	// An upgrade replaces the program's file. This link still leads to the former release, which returns if the new one fails.
	const program = "/proc/self/exe"
	setProcessName("overlayd-super")
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return handover.Run(ctx, handover.Config{
		Program: program,
		Args:    os.Args,
		Socket:  socket,
		PodDir:  os.Getenv(handover.PodVariable),
		Limits:  handover.DefaultLimits(),
		Log:     log,
	})
}

// setProcessName sets what ps and pgrep show. Nothing else depends on it, so a failure does not matter.
func setProcessName(name string) {
	_ = os.WriteFile("/proc/self/comm", []byte(name), 0)
}

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"runtime/debug"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/overlayd/overlayd/cmd/internal/apiserver/hostbench"
	"github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/hostnet"
	"github.com/overlayd/overlayd/vtep/link"
)

// gcPercent is the default for GOGC. A growing FDB produces three times its size in garbage, so Go's default of 100
// doubles the memory for a million endpoints. Frequent collection is cheap here: tables and packet buffers contain no
// pointers, and forwarding does not allocate.
const gcPercent = 25

func main() {
	hostbench.Main()
	if err := abortOnCrash(); err != nil {
		fmt.Fprintf(os.Stderr, "overlayd: a crash may write keys to a core dump: %v\n", err)
	}
	limitGarbage()
	log.SetOutput(printable.Writer(os.Stderr)) // for libraries that use the default logger
	os.Exit(run(context.Background(), os.Args[1:], os.Stdout, os.Stderr, system{
		open: func(cfg vtep.Config) (tunnel, error) {
			v, err := vtep.New(cfg)
			if err != nil {
				return nil, err // not v: a nil *VTEP in an interface is not nil
			}
			return v, nil
		},
		facts:  hostFacts,
		notify: func(state string) error { _, err := daemon.SdNotify(false, state); return err },
		relax:  relaxMonitor,
		host:   hostnet.New,

		endForwarding: vtep.RemoveFastPath,
	}))
}

// limitGarbage applies gcPercent unless GOGC is set.
func limitGarbage() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
}

// hostFacts returns the host properties needed to validate the configuration.
func hostFacts() (config.Facts, error) {
	name, err := os.Hostname()
	if err != nil {
		return config.Facts{}, fmt.Errorf("read the host name: %w", err)
	}
	return config.Facts{Hostname: name, Features: vtep.FeatureNames(), HasAddress: link.HasAddress}, nil
}

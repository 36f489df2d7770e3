package engines

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

// Podman has no daemon, and its API socket is off by default, so this file runs its command.

// podmanInUse reports whether root has run Podman with its default storage since the boot. Any command would otherwise create that
// storage.
func podmanInUse() bool {
	for _, path := range []string{"/run/libpod/alive", "/run/containers/storage"} {
		if _, err := os.Stat(path); err != nil {
			return false
		}
	}
	_, err := exec.LookPath("podman")
	return err == nil && os.Geteuid() == 0
}

// readPodman returns the containers with their details.
func readPodman(ctx context.Context) (all facts.Containers, err error) {
	ctx, cancel := context.WithTimeout(ctx, ListTime)
	defer cancel()
	var listed []struct {
		ID    string
		State facts.Status
	}
	if err := podman(ctx, &listed, "ps", "--all"); err != nil || len(listed) == 0 {
		return nil, err
	}
	inspect, stopped := []string{"container", "inspect"}, 0
	for i := len(listed) - 1; i >= 0; i-- { // the newest is the last
		if listed[i].State != facts.Running {
			stopped++
		}
		if listed[i].State == facts.Running || stopped <= maxStopped {
			inspect = append(inspect, listed[i].ID)
		}
	}
	var (
		networks []network
		details  []inspected
	)
	if err := podman(ctx, &details, inspect...); err != nil {
		return nil, err
	}
	err = podman(ctx, &networks, "network", "ls")
	for _, d := range details {
		all = append(all, new(d.state(facts.Podman, networks)))
	}
	return all, err
}

// podman decodes the output of a command. That counts even if the command fails, as inspect does if one container has been removed.
func podman(ctx context.Context, out any, args ...string) error {
	var complaint strings.Builder
	cmd := exec.CommandContext(ctx, "podman", append(args, "--format", "json")...)
	cmd.Stderr, cmd.WaitDelay = &complaint, time.Second
	text, errRun := cmd.Output()
	err := json.Unmarshal(text, out)
	if err == nil {
		return nil
	}
	return fmt.Errorf("`podman %s` fails: %w: %.200s", args[0], cmp.Or(errRun, err), strings.TrimSpace(complaint.String()))
}

//go:build e2e

package course

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/bench/engine"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// The options of the dev container let a user without root run a lesson in Docker. Its image needs a registry, so the machine's
// own programs stand in for it.
func TestDevcontainer(t *testing.T) {
	m := newMachine(t)
	linktest.Need(t, "dockerd", "docker", "busybox")
	text, err := os.ReadFile("../../../.devcontainer/devcontainer.json")
	linktest.Must(t, err)
	var config struct{ RunArgs []string }
	linktest.Must(t, json.Unmarshal(text, &config))

	sc, err := testbed.Parse([]byte("{name: docker, hosts: [{name: h1, underlay: [192.0.2.1/24]}]}"))
	linktest.Must(t, err)
	l, err := testbed.Up(t.Context(), sc, testbed.Options{})
	linktest.Must(t, err)
	defer l.Close()
	e, err := engine.New()
	linktest.Must(t, err)
	defer e.Close()
	linktest.Must(t, e.Start(t.Context(), l.Host("h1")))

	run := func(options []string, line string) (string, error) {
		args := []string{"run", "--rm", "--network=none", "--tmpfs=/run", "--tmpfs=/tmp:mode=1777", "--env=HOME=/tmp", "--env=PATH=/opt:/usr/bin", "--volume=" + m.dir + "/bin:/opt:ro"}
		for _, dir := range []string{"/usr", "/lib", "/lib64", "/etc/alternatives", "/etc/protocols"} {
			if _, err := os.Stat(dir); err == nil {
				args = append(args, fmt.Sprintf("--volume=%s:%[1]s:ro", dir))
			}
		}
		// Docker copies the mode of the machine's /dev/net/tun, which may be closed. The container gets an open node of its own.
		line = "rm /dev/net/tun && mknod -m 666 /dev/net/tun c 10 200; exec setpriv --reuid 1000 --regid 1000 --clear-groups " + line + " 2>&1"
		return e.Run(t.Context(), nil, slices.Concat(args, options, []string{engine.Image, "/usr/bin/bash", "-c", line})...)
	}
	out, err := run(config.RunArgs, "overlayctl learn test by-hand")
	inOrder(t, fmt.Sprint(out, err), "step 6", "trials passed")
	out, err = run(nil, "bash -c 'overlayctl learn by-hand; true'")
	inOrder(t, fmt.Sprint(out, err), "An administrator", "devcontainer.json")
}

package rig

import (
	_ "embed"
	"fmt"
	"os/exec"
	"regexp"
	"strings"

	"github.com/overlayd/overlayd/bench/internal/programtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

//go:embed image.sh
var imageScript string

// StartDocker starts dockerd with its defaults on a host with Cgroups, and waits until it answers. prefix is put before the command.
func (h *Host) StartDocker(prefix string) {
	h.t.Helper()
	linktest.Need(h.t, "dockerd", "docker", "iptables")
	linktest.Must(h.t, h.Spawn("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 %s dockerd", prefix)) // there is no registry to ask
	h.Until("docker version")
}

// StopDocker shuts dockerd down with SIGTERM, and waits until the process has exited.
func (h *Host) StopDocker() {
	h.t.Helper()
	pid := h.Sh("cat /run/docker.pid")
	h.Sh("kill %s", pid)
	h.Until("test ! -e /proc/%s", pid)
}

// lostSwarmPeers returns the first lines of dockerd's log in which its gossip marks a node as failed, or a heartbeat to a manager
// fails. Docker may then remove tasks from its load balancers, and the messages about that fill the end of the log.
func lostSwarmPeers(log string) string {
	const most = 5
	lost := regexp.MustCompile(`(?m)^.*(memberlist: Marking \w+ as failed|heartbeat to manager .* failed).*$`)
	return strings.Join(lost.FindAllString(log, most), "\n")
}

// imagePrograms has a file that each image is made of.
var imagePrograms = map[string]string{
	"busybox":  "busybox",
	"nginx":    "nginx",
	"postgres": "pg_config",
	"rabbitmq": "rabbitmq-server",
	"redis":    "redis-server",
}

// Import gives the host's Docker images that are made of this machine's programs: busybox, nginx, postgres, rabbitmq or redis. Each
// starts its server by default, like the image of that name on Docker Hub. image.sh has their settings.
func (h *Host) Import(images ...string) {
	h.t.Helper()
	for _, name := range images {
		linktest.Need(h.t, "busybox", imagePrograms[name])
		archive, err := programtest.Once("image-"+name+".tar", func(path string) error {
			if out, err := exec.Command("bash", "-c", imageScript, "image.sh", name, path).CombinedOutput(); err != nil {
				return fmt.Errorf("build the image %s: %w\n%s", name, err, out)
			}
			return nil
		})
		linktest.Must(h.t, err)
		h.Sh(`docker import --change 'CMD ["/start"]' %s %s`, archive, name)
	}
}

#!/bin/bash
# TestNomad runs this in PID, mount and network namespaces of its own.
set -euo pipefail
await() { until eval "$1" >/dev/null 2>&1; do [ $SECONDS -lt 110 ] || { echo "waited in vain for: $1"; exit 1; }; sleep 0.5; done; }

for dir in /run /var/lib /opt /usr/lib/cni /sys/fs/cgroup; do [ ! -d $dir ] || mount -t tmpfs none $dir; done
mkdir /run/etc /run/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work none /etc
# Nomad would leave its cgroups on the machine, so it gets plain files.
mkdir -p /sys/fs/cgroup/{cpuset,cpu,memory,freezer,pids}/nomad/{share,reserve}
echo 0 | tee /sys/fs/cgroup/cpuset{,/nomad{,/share,/reserve}}/{cpuset.cpus,cpuset.mems,cgroup.clone_children} >/dev/null
ip link set lo up
ip link add eth0 up type veth peer name wire
ip link set wire up
ip address add 192.0.2.1/24 dev eth0
cd /run

overlayd &
await 'overlayctl status'
overlayctl init --advertise 192.0.2.1 >/dev/null
overlayctl network create blue --subnet 10.42.0.0/24
overlayctl cni install blue

cat >agent.hcl <<END
disable_update_check = true
log_level = "warn"
client {
  network_interface = "eth0"
  cpu_total_compute = 1000
  options = { "driver.allowlist" = "raw_exec", "fingerprint.denylist" = "consul,vault,env_aws,env_azure,env_digitalocean,env_gce" }
}
END
nomad agent -dev -data-dir /var/lib/nomad -config agent.hcl &
await 'nomad node status -self -json | grep cni/blue'
echo served >index.html
nomad job run -detach - <<END
job "web" {
  group "web" {
    network {
      mode = "cni/blue"
      port "http" {
        static = 8080
        to     = 80
      }
    }
    task "web" {
      driver = "raw_exec"
      config {
        command = "$(command -v busybox)"
        args    = ["httpd", "-f", "-h", "/run"]
      }
    }
  }
}
END
await 'curl -m2 http://10.42.0.1 | grep served'
await 'curl -m2 http://192.0.2.1:8080 | grep served'
nomad job stop -detach web
await '! overlayctl endpoint ls blue | grep -w 10.42.0.1'
overlayctl cni rm blue
rmdir /opt/cni/config

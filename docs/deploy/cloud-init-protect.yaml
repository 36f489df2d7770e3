#cloud-config
# Makes a host a worker of a Swarm at its first boot, and protects Docker's own networks there: see docs/protect.md.
# The image must have Docker and curl, and must not contain /var/lib/overlayd or /var/lib/docker/swarm. Replace these placeholders:
#   <URL>          location of overlayd's Debian package, from `make package`
#   <SHA256>       its checksum
#   <SWARM_TOKEN>  output of `docker swarm join-token -q worker`
#   <MANAGER>      address of a Swarm manager, or of a load balancer in front of all managers
#
# Anyone who can read a token can join, so use a secret store if you have one.
# Run `docker swarm leave` from the provider's termination hook, and `docker node rm` on a manager.
runcmd:
  - set -e
  - |
    curl -fsSL --retry 10 -o /tmp/overlayd.deb '<URL>'
    echo '<SHA256>  /tmp/overlayd.deb' | sha256sum -c
    apt-get install -y /tmp/overlayd.deb
  - |
    # Managers may be busy with many hosts that boot at once. Docker keeps trying by itself once it has reached one.
    retry() {
      for _ in $(seq 60); do "$@" && return; sleep 5; done
      return 1
    }
    in_swarm() { [ "$(docker info -f '{{.Swarm.LocalNodeState}}')" = active ]; }
    join_swarm() { in_swarm || docker swarm join --token '<SWARM_TOKEN>' '<MANAGER>:2377'; }
  # First, so that the first task is protected too.
  - overlayctl docker protect
  - retry join_swarm

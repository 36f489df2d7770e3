#cloud-config
# Makes a host a worker of a Swarm at its first boot, for services on overlayd's networks: see docs/swarm.md.
# The image must have Docker and curl, and must not contain /var/lib/overlayd or /var/lib/docker/swarm. Replace these placeholders:
#   <URL>          location of overlayd's Debian package, from `make package`
#   <SHA256>       its checksum
#   <SWARM_TOKEN>  output of `docker swarm join-token -q worker`
#   <TOKEN>        output of `overlayctl token show worker --quiet`
#   <MANAGER>      address of a Swarm manager, or of a load balancer in front of all managers
#
# Anyone who can read a token can join, so use a secret store if you have one.
# Run `docker swarm leave` from the provider's termination hook, and `docker node rm` on a manager. A cluster that follows the Swarm
# then removes the host too.
write_files:
  - path: /etc/overlayd/join.token
    owner: root:root
    permissions: "0600"
    content: |
      <TOKEN>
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
  # First, because setup takes this host's address and the other managers from the Swarm.
  - retry join_swarm
  - retry overlayctl docker setup --token-file /etc/overlayd/join.token '<MANAGER>:7789'
  - rm /etc/overlayd/join.token

# h1 is a member only so that its peers send to it.
ip link del blue0
# The peers' IPv6 would add noise to the student's tcpdump.
for host in h2 h3; do
	on $host sh -c 'echo 1 >/proc/sys/net/ipv6/conf/blue0/disable_ipv6'
done

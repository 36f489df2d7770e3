package forward

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// The filter tables of two generations of Docker, with the bridge docker0 and one that the user has named lab.
const (
	docker20 = `-P INPUT ACCEPT
		-P FORWARD DROP
		-N DOCKER
		-N DOCKER-ISOLATION-STAGE-1
		-N DOCKER-USER
		-A FORWARD -j DOCKER-USER
		-A FORWARD -j DOCKER-ISOLATION-STAGE-1
		-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
		-A FORWARD -o docker0 -j DOCKER
		-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
		-A FORWARD -o lab -j DOCKER
		-A FORWARD -i lab -o lab -j ACCEPT
		-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT
		-A DOCKER-ISOLATION-STAGE-1 -j RETURN
		`
	docker28 = `-P INPUT ACCEPT
		-P FORWARD DROP
		-N DOCKER
		-N DOCKER-BRIDGE
		-N DOCKER-FORWARD
		-N DOCKER-USER
		-A FORWARD -j DOCKER-USER
		-A FORWARD -j DOCKER-FORWARD
		-A DOCKER ! -i docker0 -o docker0 -j DROP
		-A DOCKER-BRIDGE -o docker0 -j DOCKER
		-A DOCKER-BRIDGE -o lab -j DOCKER
		-A DOCKER-FORWARD -j DOCKER-BRIDGE
		-A DOCKER-FORWARD -i docker0 -j ACCEPT
		`
	ufw = `-N ufw-user-input
		-N ufw-reject-forward
		-A FORWARD -j ufw-reject-forward
		`
	create     = ":OVERLAYD-FORWARD - [0:0]\n"
	jump       = "-A FORWARD -m comment --comment overlayd -j OVERLAYD-FORWARD\n"
	deleteJump = "-D FORWARD -m comment --comment overlayd -j OVERLAYD-FORWARD\n"
	remove     = deleteJump + "-F OVERLAYD-FORWARD\n-X OVERLAYD-FORWARD\n"
	meshRules  = `-A OVERLAYD-FORWARD -i ovh-7 -m conntrack --ctstate DNAT -j ACCEPT
		-A OVERLAYD-FORWARD -o ovh-7 -m conntrack --ctstate DNAT -j ACCEPT
		`
	egressRulesText = `-A OVERLAYD-FORWARD -i ovh-+ -o br0 -j ACCEPT
		-A OVERLAYD-FORWARD -i ovh-+ -o eth0 -j ACCEPT
		-A OVERLAYD-FORWARD -o ovh-+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
		`
	opened   = create + egressRulesText + jump
	existing = "-N OVERLAYD-FORWARD\n" + egressRulesText + jump
	podRules = `-A OVERLAYD-FORWARD -d 10.244.0.0/16 -j ACCEPT
		-A OVERLAYD-FORWARD -s 10.244.0.0/16 -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT
		-A OVERLAYD-FORWARD -o docker0 -j RETURN
		-A OVERLAYD-FORWARD -o lab -j RETURN
		-A OVERLAYD-FORWARD -s 10.244.0.0/16 -j ACCEPT
		-A FORWARD -m comment --comment overlayd-pods -j OVERLAYD-FORWARD
		`
)

var (
	someSubnet  = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	someDevices = []device{
		{name: "lo", subnets: someSubnet}, {name: "eth0", uplink: true}, {name: "eth1"}, {name: "br0", subnets: someSubnet}, {name: "ovh-7", subnets: someSubnet},
		{name: "docker0", subnets: someSubnet}, {name: "lab", subnets: someSubnet}, {name: "podman0", subnets: someSubnet, enclosed: true},
		{name: "eth+", subnets: someSubnet}, {name: `a"b`, subnets: someSubnet},
	}
	egress = Traffic{Egress: true}
	mesh   = Traffic{Mesh: []string{"ovh-7"}}
	pods   = Traffic{Pods: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}}
)

func TestPlan(t *testing.T) {
	const vpn = "-A FORWARD -i wg0 -j ACCEPT\n"
	const allow = "-A DOCKER-USER -i ovh-+ -p tcp -m tcp --dport 443 -j ACCEPT\n"
	for name, c := range map[string]struct {
		table      string
		traffic    Traffic
		want       string
		lapsing    bool
		six        bool
		configured string
	}{
		"Docker 20":                       {table: docker20, traffic: egress, want: opened},
		"Docker 28":                       {table: docker28, traffic: egress, want: opened},
		"nothing has changed":             {table: docker20 + existing, traffic: egress},
		"no traffic":                      {table: docker20},
		"the last container has gone":     {table: docker20 + existing, want: remove},
		"the policy is ACCEPT":            {table: docker20 + "-P FORWARD ACCEPT", traffic: egress},
		"a rule was appended":             {table: docker20 + existing + "-A FORWARD -i ovh-+ -j DROP", traffic: egress, want: deleteJump + jump},
		"Calico appends its rule":         {table: "-P FORWARD DROP\n-N OVERLAYD-FORWARD\n" + meshRules + jump + "-A FORWARD -m mark --mark 0x10000/0x10000 -j ACCEPT", traffic: mesh},
		"the chain was flushed":           {table: docker20 + "-N OVERLAYD-FORWARD\n" + jump, traffic: egress, want: create + egressRulesText},
		"saved rules were loaded twice":   {table: docker20 + existing + jump, traffic: egress, want: deleteJump + deleteJump + jump},
		"the operator drops some":         {table: docker20 + "-A DOCKER-USER -d 192.0.2.9/32 -j DROP", traffic: egress, want: opened},
		"libvirt":                         {table: docker20 + "-N LIBVIRT_FWO\n-A FORWARD -j LIBVIRT_FWO\n-A LIBVIRT_FWO -i virbr0 -j ACCEPT", traffic: egress, want: opened},
		"a policy without Docker":         {table: "-P FORWARD DROP", traffic: egress},
		"ufw":                             {table: docker20 + ufw, traffic: egress},
		"ufw is enabled later":            {table: docker20 + existing + ufw, traffic: egress, want: remove},
		"a last rule is added later":      {table: docker20 + existing + "-A FORWARD -j REJECT --reject-with icmp-port-unreachable", traffic: egress, want: remove},
		"INPUT is closed too":             {table: docker20 + "-P INPUT DROP", traffic: egress},
		"an allowlist":                    {table: docker20 + allow, traffic: egress},
		"an allowlist in its own chain":   {table: docker28 + "-N site\n-A FORWARD -j site\n-A site -d 192.0.2.9/32 -j ACCEPT", traffic: egress},
		"an allowlist is added later":     {table: docker20 + existing + allow, traffic: egress, want: remove},
		"a rule for a VPN":                {table: docker20 + vpn, traffic: egress},
		"a rule for a VPN is added later": {table: docker20 + existing + vpn, traffic: egress, lapsing: true},
		"an internal network of Docker":   {table: docker20 + "-A FORWARD -i inner -o inner -j ACCEPT", traffic: egress, want: opened},
		"the mesh opens no egress":        {table: docker20 + allow + "-N OVERLAYD-FORWARD\n" + meshRules + jump, traffic: Traffic{Mesh: mesh.Mesh, Egress: true}},
		"the files have the policy":       {table: docker20, traffic: egress, configured: "a file"},
		"the mesh under any policy":       {table: "-P FORWARD ACCEPT", traffic: mesh, want: create + meshRules + jump},
		"the mesh is IPv4":                {table: docker20, traffic: mesh, six: true},
		"the mesh before a last rule":     {table: docker28 + `-A FORWARD -m comment --comment "-j x" -j REJECT`, traffic: mesh, want: create + meshRules + "-I FORWARD 3" + jump[10:]},
		"the mesh before ufw's reject":    {table: docker28 + ufw + "-A ufw-reject-forward -j REJECT", traffic: mesh, want: create + meshRules + "-I FORWARD 3" + jump[10:]},
		"the mesh behind DOCKER-USER":     {table: docker28 + "-A DOCKER-USER -j DROP", traffic: mesh, want: create + meshRules + jump},
		"the mesh behind a chain's drop":  {table: docker28 + "-N site\n-A FORWARD -j site\n-A site -p tcp -j RETURN\n-A site -j DROP", traffic: mesh, want: create + meshRules + jump},
		"the mesh of be8732c": {
			table: docker28 + strings.ReplaceAll(meshRules, "OVERLAYD-", ""), traffic: mesh,
			want: create + meshRules + strings.ReplaceAll(meshRules, "-A OVERLAYD-", "-D ") + jump,
		},
		"a similar rule of the operator": {table: docker28 + "-A FORWARD -o ovh-7 -m conntrack --ctstate DNAT -j ACCEPT"},
		"pods under ufw":                 {table: docker20 + ufw, traffic: pods, want: create + podRules},
		"pods of the other family":       {table: docker20, traffic: pods, six: true},
		"pods and a last rule":           {table: docker20 + "-A FORWARD -j DROP", traffic: pods},
		"pods of be8732c": {
			table: docker28 + "-A FORWARD -s 10.244.0.0/16 -m comment --comment overlayd-pods -j ACCEPT", traffic: pods,
			want: create + strings.Replace(podRules, "-A FORWARD", "-D FORWARD -s 10.244.0.0/16 -m comment --comment overlayd-pods -j ACCEPT\n-A FORWARD", 1),
		},
		"the daemon leaves the agent's chain": {table: docker20 + "-N OVERLAYD-FORWARD\n" + podRules, traffic: egress},
	} {
		t.Run(name, func(t *testing.T) {
			owner := map[bool]Owner{false: Daemon, true: Agent}[c.traffic.Pods != nil]
			p := makePlan(snapshot{listing: parseListing(c.table), six: c.six, devices: someDevices, configured: c.configured}, c.traffic, owner)
			if got, want := strings.Join(p.commands, "\n"), strings.TrimSpace(strings.ReplaceAll(c.want, "\t", "")); got != want || c.lapsing != (p.lapsing != "") {
				t.Errorf("lapsing %q, with\n%s\nwant\n%s", p.lapsing, got, want)
			}
		})
	}
}

func TestConfigured(t *testing.T) {
	for _, c := range []struct {
		path, text string
		want       bool
	}{
		{"etc/iptables/rules.v4", "*filter\n:FORWARD DROP [0:0]\nCOMMIT\n", true},
		{"etc/iptables/rules.v4", "*filter\n:FORWARD DROP [0:0]\n:DOCKER - [0:0]\nCOMMIT\n", false},
		{"etc/iptables/rules.v6", "*filter\n:FORWARD DROP [0:0]\nCOMMIT\n", false},
		{"etc/sysconfig/iptables", "*filter\n:FORWARD ACCEPT [0:0]\nCOMMIT\n", false},
		{"etc/sysctl.d/k8s.conf", "net.ipv4.ip_forward = 1\n", true},
		{"etc/sysctl.conf", "#net.ipv4.ip_forward=1\n", false},
	} {
		if got := configured(fstest.MapFS{c.path: {Data: []byte(c.text)}}, false); c.want != (got != "") {
			t.Errorf("%s with %q: %q", c.path, c.text, got)
		}
	}
}

func TestUplinks(t *testing.T) {
	if got := uplinks(someDevices); !slices.Equal(got, []string{"eth0"}) {
		t.Errorf("with a default route: %q", got)
	}
	if got := uplinks(someDevices[2:6]); !slices.Equal(got, []string{"br0"}) {
		t.Errorf("without one: %q", got)
	}
}

// FuzzPlan checks that no table makes a plan touch the rules of others.
func FuzzPlan(f *testing.F) {
	f.Add(docker20 + existing + ufw)
	f.Add(docker28 + "-N a\n-A a -j a\n-A FORWARD -j a\n-A FORWARD --comment")
	f.Fuzz(func(t *testing.T, table string) {
		for _, command := range makePlan(snapshot{listing: parseListing(table), devices: someDevices}, Traffic{Mesh: mesh.Mesh, Egress: true}, Daemon).commands {
			if !strings.Contains(command, chain) && !oldMesh.MatchString(strings.TrimPrefix(command, "-D FORWARD ")) {
				t.Error(command)
			}
		}
	})
}

package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
)

func configWith(keys string) []byte {
	return []byte(`{"cniVersion":"1.0.0","name":"blue","type":"overlayd","network":"blue",` + keys + `}`)
}

func TestIgnoredKeys(t *testing.T) {
	for keys, want := range map[string]string{
		`"allow_addresses":[]`:                     `key "allow_addresses" is ignored: did you mean "allowAddresses"?`,
		`"allowAddress":[]`:                        `did you mean "allowAddresses"?`,
		`"ruoter":true`:                            `key "ruoter" is ignored: the keys of overlayd are network, socket, allowAddresses, router`,
		`"mtu":1300`:                               `network create --mtu`,
		`"ipam":{"type":"host-local"}`:             `the cluster assigns addresses`,
		`"ipMasq":false`:                           `unless the network is internal`,
		`"capabilities":{"portmapping":true}`:      `capability "portmapping" is ignored: did you mean "portMappings"?`,
		`"Router":true,"allowAddresses":[]`:        "", // encoding/json takes any case
		`"ipam":{},"dns":{},"deviceID":"0:0"`:      "",
		`"args":{"cni":{}},"prevResult":{}`:        "",
		`"cni.dev/valid-attachments":[]`:           "",
		`"capabilities":{"ips":true,"dns":true}`:   "",
		`"runtimeConfig":{"bandwidth":{"rate":1}}`: "",
	} {
		got := strings.Join(ignoredKeys(configWith(keys)), "\n")
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", keys, got, want)
		}
	}
}

func TestWrongTypes(t *testing.T) {
	for keys, want := range map[string]string{
		`"router":"true"`:                `key "router" has a string where it takes true or false, without quotes`,
		`"allowAddresses":"10.42.0.100"`: `key "allowAddresses" has a string where it takes a list`,
		`"socket":7`:                     `key "socket" has a number where it takes a string`,
		`"dns":["192.0.2.53"]`:           `key "dns" has a list where it takes an object`,
		`"runtimeConfig":{"aliases":7}`:  `takes a list of strings`,
		`"runtimeConfig":{"portMappings":[{"hostPort":70000}]}`: `has the number 70000 where it takes a number up to 65535`,
	} {
		if _, _, err := readConfig(&skel.CmdArgs{StdinData: configWith(keys)}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}

func TestHostAddresses(t *testing.T) {
	for address, want := range map[string]string{
		"": "8080:80", "0.0.0.0": "0.0.0.0:8080:80", "::": "[::]:8080:80", "::ffff:192.0.2.1": "192.0.2.1:8080:80",
	} {
		c, _, err := readConfig(&skel.CmdArgs{StdinData: configWith(`"runtimeConfig":{"portMappings":[{"hostPort":8080,"containerPort":80,"hostIP":"` + address + `"}]}`)})
		if err != nil || !slices.Equal(c.Runtime.publish, []string{want}) {
			t.Errorf("CNI with %q: got %+v, %v, want %s", address, c, err, want)
		}
		_, p, err := openPodman(strings.NewReader(`{"port_mappings":[{"host_port":8080,"container_port":80,"protocol":"tcp","host_ip":"` + address + `"}]}`))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := p.published(); err != nil || !slices.Equal(got, []string{want}) {
			t.Errorf("netavark with %q: got %v, %v, want %s", address, got, err, want)
		}
	}
}

func TestMergeKeepsPreviousResult(t *testing.T) {
	c, _, err := readConfig(&skel.CmdArgs{StdinData: configWith(`"prevResult":{"interfaces":[{"name":"first"}],
		"ips":[{"interface":0,"address":"192.0.2.9/24"}],"routes":[{"dst":"198.51.100.0/24"}],
		"dns":{"nameservers":["192.0.2.53","169.254.53.53"],"search":["example.com"]}}`)})
	if err != nil {
		t.Fatal(err)
	}
	prev, err := previous(c)
	if err != nil {
		t.Fatal(err)
	}
	address, _ := types.ParseCIDR("10.42.0.2/24")
	got, _ := json.Marshal(merge(prev, &current.Result{
		CNIVersion: "1.1.0", Interfaces: []*current.Interface{{Name: "eth0"}},
		IPs: []*current.IPConfig{{Interface: current.Int(0), Address: *address}}, DNS: types.DNS{Nameservers: []string{"169.254.53.53"}},
	}))
	const want = `{"cniVersion":"1.1.0","dns":{"nameservers":["169.254.53.53","192.0.2.53"],"search":["example.com"]},` +
		`"interfaces":[{"name":"first"},{"name":"eth0"}],` +
		`"ips":[{"address":"192.0.2.9/24","interface":0},{"address":"10.42.0.2/24","interface":1}],"routes":[{"dst":"198.51.100.0/24"}]}`
	if string(got) != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func FuzzConfig(f *testing.F) {
	f.Add(configWith(`"router":true,"capabilities":{"ips":true},"runtimeConfig":{"ips":["10.42.0.5/24"],"aliases":{"blue":["a"]}}`), "IP=10.42.0.5")
	f.Add([]byte(`{"cniVersion":"0.4.0","network":"blue","prevResult":{"ips":[null],"interfaces":[{"name":"a"}]}}`), "")
	f.Fuzz(func(_ *testing.T, stdin []byte, args string) {
		ignoredKeys(stdin)
		a := &skel.CmdArgs{StdinData: stdin, Args: args}
		openLeniently(a).client.Close()
		if c, _, err := readConfig(a); err == nil {
			_, _ = wanted(c, a) // it must not panic
		}
	})
}

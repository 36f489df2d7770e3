package driver

import (
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Whatever a user types gives a name that the cluster takes, and an MTU or a short error.
func FuzzNetwork(f *testing.F) {
	for _, seed := range []string{"shop_default", "_", "0123456789abcdef", strings.Repeat("a.", 80), "1450", " 1450", "-1", "0", "70", "99999"} {
		f.Add(seed, true)
		f.Add(seed, false)
	}
	valid := regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	f.Fuzz(func(t *testing.T, text string, taken bool) {
		if name := nameFor(&statev1.DockerNetwork{Id: "zyxwvuts", Name: text}, func(string) bool { return taken }); !valid.MatchString(name) || likeID.MatchString(name) {
			t.Errorf("the name is %q", name)
		}
		create, err := settingsOf(&dockerapi.Network{Options: map[string]string{optionMTU: text}}, nil)
		if size, _ := strconv.Atoi(text); err == nil && int(create.Mtu) != max(size-50, 0) || err != nil && len(err.Error()) > 600 {
			t.Errorf("%v, %v", create, err)
		}
	})
}

func TestMode(t *testing.T) {
	for name, c := range map[string]struct {
		network dockerapi.Network
		refusal string
	}{
		"bridge":                {dockerapi.Network{Options: map[string]string{optionMode: "bridge"}}, ""},
		"none":                  {dockerapi.Network{}, ""},
		"empty":                 {dockerapi.Network{Options: map[string]string{optionMode: ""}}, "give bridge"},
		"misspelt":              {dockerapi.Network{Options: map[string]string{optionMode: "Bridge"}}, "give bridge"},
		"a task's network":      {dockerapi.Network{Options: map[string]string{optionMode: "bridge", dockerapi.StackOption: "1"}}, "dnsrr"},
		"as a manager lists it": {dockerapi.Network{Scope: dockerapi.ScopeSwarm, Options: map[string]string{optionMode: "bridge"}}, "dnsrr"},
	} {
		create, err := settingsOf(&c.network, nil)
		if c.refusal != "" {
			if err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("%s: the error is %v, want one with %q", name, err, c.refusal)
			}
			continue
		}
		origin, originErr := originOf(&dockerapi.Network{Options: c.network.Options, IPAM: new(dockerapi.IPAM)}, "")
		if want := name == "bridge"; err != nil || originErr != nil || origin.BridgeMode != want || create.ServiceAddresses == want {
			t.Errorf("%s: %v, %v, %v, %v", name, create, origin, err, originErr)
		}
	}
}

// The option is the MTU of the underlay, so the encryption that the cluster adds has to fit into it.
func TestMTUOptionUnderTheClustersEncryption(t *testing.T) {
	create, err := settingsOf(&dockerapi.Network{Options: map[string]string{optionMTU: "1500"}}, &statev1.Settings{EncryptNetworks: true})
	if want := uint32(1450 - 32); err != nil || create.Mtu != want {
		t.Errorf("the MTU is %d, want %d (%v)", create.GetMtu(), want, err)
	}
}

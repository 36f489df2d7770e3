package plugin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

// hosts is a cluster in memory: addresses are given out in order, and none twice.
type hosts struct {
	networks  []Network
	endpoints map[string]Endpoint
	connected map[string]string // device by endpoint
	next      int
}

func newHosts() *hosts {
	return &hosts{
		networks: []Network{
			{ID: "n1", Name: "blue", Subnets: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/24")}},
			{
				ID: "n2", Name: "green",
				Subnets:  []netip.Prefix{netip.MustParsePrefix("10.43.0.0/24"), netip.MustParsePrefix("fd00:43::/64")},
				Gateways: []netip.Addr{netip.MustParseAddr("10.43.0.1"), netip.MustParseAddr("fd00:43::1")},
			},
		},
		endpoints: map[string]Endpoint{}, connected: map[string]string{}, next: 9,
	}
}

func (h *hosts) Networks() ([]Network, error) { return h.networks, nil }

func (h *hosts) Lease(_ context.Context, network string, ips []netip.Addr, mac string) (Endpoint, error) {
	for _, ip := range ips {
		if _, taken := h.Endpoint(network, ip); taken {
			return Endpoint{}, fmt.Errorf("%v is taken", ip)
		}
	}
	h.next++
	e := Endpoint{ID: fmt.Sprint("e", h.next), Network: network, MAC: mac}
	if mac == "" {
		e.MAC = fmt.Sprintf("02:00:00:00:00:%02x", h.next)
	}
	i := slices.IndexFunc(h.networks, func(n Network) bool { return n.ID == network })
	for _, s := range h.networks[i].Subnets {
		if j := slices.IndexFunc(ips, s.Contains); j >= 0 {
			e.IPs = append(e.IPs, ips[j])
			continue
		}
		b := s.Addr().AsSlice()
		b[len(b)-1] = byte(h.next)
		ip, _ := netip.AddrFromSlice(b)
		e.IPs = append(e.IPs, ip)
	}
	h.endpoints[e.ID] = e
	return e, nil
}

func (h *hosts) Endpoint(network string, ip netip.Addr) (Endpoint, bool) {
	for _, e := range h.endpoints {
		if e.Network == network && slices.Contains(e.IPs, ip) {
			return e, true
		}
	}
	return Endpoint{}, false
}

func (h *hosts) Connect(_ context.Context, endpoint, device, _ string) (netip.Addr, error) {
	h.connected[endpoint] = device
	return netip.MustParseAddr("169.254.53.53"), nil
}

func (h *hosts) SetNames(context.Context, string, []string) error { return nil }

func (h *hosts) Disconnect(endpoint string) error { delete(h.connected, endpoint); return nil }

func (h *hosts) Remove(_ context.Context, endpoint string) error {
	delete(h.connected, endpoint)
	delete(h.endpoints, endpoint)
	return nil
}

// engineOf speaks to a plugin as the engine does. A call returns the answer, or the text of its error.
func engineOf(t *testing.T, h *hosts) func(call, body string) (map[string]any, string) {
	handler := NewPlugin(h, slog.New(slog.DiscardHandler)).handler()
	return func(call, body string) (map[string]any, string) {
		t.Helper()
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+call, bytes.NewBufferString(body)))
		var out map[string]any
		if err := json.Unmarshal(w.Body.Bytes(), &out); err != nil {
			t.Fatalf("%s answers %q", call, w.Body)
		}
		text, _ := out["Err"].(string)
		if (text != "") != (w.Code != http.StatusOK) {
			t.Errorf("%s answers %d with %q", call, w.Code, w.Body)
		}
		return out, text
	}
}

// A network and a container with both families, in the order of calls of Docker 28. Nothing is left afterwards.
func TestContainerWithBothFamilies(t *testing.T) {
	h := newHosts()
	call := engineOf(t, h)
	must := func(name, body string) map[string]any {
		t.Helper()
		out, text := call(name, body)
		if text != "" {
			t.Fatalf("%s: %s", name, text)
		}
		return out
	}
	var pools []string
	for _, s := range []string{"10.43.0.0/24", "fd00:43::/64"} {
		out := must("IpamDriver.RequestPool", fmt.Sprintf(`{"AddressSpace":"overlayd","Pool":%q,"V6":%v}`, s, strings.Contains(s, ":")))
		if out["Pool"] != s || !strings.Contains(fmt.Sprint(out["Data"]), "com.docker.network.gateway") {
			t.Errorf("pool %v", out)
		}
		pools = append(pools, out["PoolID"].(string))
	}
	must("NetworkDriver.CreateNetwork", `{"NetworkID":"d1","IPv4Data":[{"AddressSpace":"overlayd","Pool":"10.43.0.0/24"}],"IPv6Data":[{"AddressSpace":"overlayd","Pool":"fd00:43::/64"}]}`)

	var ips [2]string
	for i, p := range pools {
		ips[i] = must("IpamDriver.RequestAddress", fmt.Sprintf(`{"PoolID":%q,"Address":"","Options":{}}`, p))["Address"].(string)
	}
	if ips != [2]string{"10.43.0.10/24", "fd00:43::a/64"} || len(h.endpoints) != 1 {
		t.Fatalf("addresses %v of %d endpoints", ips, len(h.endpoints))
	}
	out := must("NetworkDriver.CreateEndpoint", fmt.Sprintf(`{"NetworkID":"d1","EndpointID":"0123456789abcdef","Interface":{"Address":%q,"AddressIPv6":%q,"MacAddress":""}}`, ips[0], ips[1]))
	if mac := out["Interface"].(map[string]any)["MacAddress"]; mac != "02:00:00:00:00:0a" {
		t.Errorf("MAC %v", mac)
	}
	out = must("NetworkDriver.Join", `{"NetworkID":"d1","EndpointID":"0123456789abcdef","SandboxKey":"/run/docker/netns/x"}`)
	if fmt.Sprint(out) != "map[InterfaceName:map[DstPrefix:eth SrcName:ov0123456789ab] StaticRoutes:[map[Destination:169.254.53.53/32 RouteType:1]]]" || h.connected["e10"] != "ov0123456789ab" {
		t.Errorf("joined with %v, connected %v", out, h.connected)
	}
	for range 2 { // the engine repeats itself after a crash
		must("NetworkDriver.Leave", `{"NetworkID":"d1","EndpointID":"0123456789abcdef"}`)
		must("NetworkDriver.DeleteEndpoint", `{"NetworkID":"d1","EndpointID":"0123456789abcdef"}`)
		if len(h.connected) != 0 {
			t.Errorf("still connected: %v", h.connected)
		}
		must("IpamDriver.ReleaseAddress", fmt.Sprintf(`{"PoolID":%q,"Address":"fd00:43::a"}`, pools[1]))
		must("IpamDriver.ReleaseAddress", fmt.Sprintf(`{"PoolID":%q,"Address":"10.43.0.10"}`, pools[0]))
	}
	if len(h.endpoints) != 0 {
		t.Errorf("endpoints left: %v", h.endpoints)
	}
}

// Two Docker networks may be one network of the cluster, and the engine asks for containers on both at once. Each container gets both
// addresses of one endpoint.
func TestContainersAtOnce(t *testing.T) { virtualtest.Run(t, containersAtOnce) }

func containersAtOnce(t *testing.T) {
	h := newHosts()
	call := engineOf(t, h)
	ask := func(pool string) string {
		out, text := call("IpamDriver.RequestAddress", fmt.Sprintf(`{"PoolID":%q}`, pool))
		if text != "" {
			t.Error(text)
		}
		a, _ := out["Address"].(string)
		return a
	}
	const v4, v6 = "n2/10.43.0.0/24", "n2/fd00:43::/64"
	first, second := ask(v4), make(chan string)
	go func() { second <- ask(v4) + " " + ask(v6) }()
	synctest.Wait()
	if got := first + " " + ask(v6); got != "10.43.0.10/24 fd00:43::a/64" {
		t.Errorf("the first container has %s", got)
	}
	if got := <-second; got != "10.43.0.11/24 fd00:43::b/64" {
		t.Errorf("the second container has %s", got)
	}
	if len(h.endpoints) != 2 {
		t.Errorf("endpoints %v", h.endpoints)
	}
}

// The cluster registers the values that the user specified.
func TestStatedAddresses(t *testing.T) {
	h := newHosts()
	call := engineOf(t, h)
	for _, step := range []struct{ call, body string }{
		{"IpamDriver.RequestAddress", `{"PoolID":"n2/10.43.0.0/24","Address":"10.43.0.77"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"n2/fd00:43::/64","Address":"fd00:43::99"}`},
		{"NetworkDriver.CreateEndpoint", `{"EndpointID":"abc","Interface":{"Address":"10.43.0.77/24","MacAddress":"02:42:00:00:00:05"}}`},
	} {
		if out, text := call(step.call, step.body); text != "" {
			t.Fatalf("%v: %v %s", step, out, text)
		}
	}
	if len(h.endpoints) != 1 {
		t.Fatalf("endpoints %v", h.endpoints)
	}
	for _, e := range h.endpoints {
		if fmt.Sprint(e.IPs, " ", e.MAC) != "[10.43.0.77 fd00:43::99] 02:42:00:00:00:05" {
			t.Errorf("registered %v", e)
		}
	}
	if _, text := call("IpamDriver.RequestAddress", `{"PoolID":"n2/10.43.0.0/24","Address":"10.43.0.77"}`); !strings.Contains(text, "taken") {
		t.Errorf("the same address again: %q", text)
	}
}

// Mistakes of users are refused at once, with what to do.
func TestPluginRefuses(t *testing.T) {
	for name, c := range map[string]struct{ call, body, want string }{
		"no subnet":         {"IpamDriver.RequestPool", `{}`, "10.42.0.0/24 (blue)"},
		"unknown subnet":    {"IpamDriver.RequestPool", `{"Pool":"10.99.0.0/24"}`, "overlayctl network create NAME --subnet 10.99.0.0/24"},
		"range":             {"IpamDriver.RequestPool", `{"Pool":"10.42.0.0/24","SubPool":"10.42.0.0/28"}`, "leave it out"},
		"unknown network":   {"IpamDriver.RequestPool", `{"Options":{"network":"red"}}`, `no network "red"`},
		"Docker's IPAM":     {"NetworkDriver.CreateNetwork", `{"IPv4Data":[{"AddressSpace":"LocalDefault","Pool":"172.18.0.0/16"}]}`, "--ipam-driver overlayd"},
		"not encrypted":     {"NetworkDriver.CreateNetwork", `{"IPv4Data":[{"AddressSpace":"overlayd","Pool":"10.43.0.0/24"}],"Options":{"com.docker.network.generic":{"encrypted":""}}}`, "is not encrypted"},
		"foreign gateway":   {"IpamDriver.RequestAddress", `{"PoolID":"n2/10.43.0.0/24","Address":"10.43.0.254","Options":{"RequestAddressType":"com.docker.network.gateway"}}`, "10.43.0.1"},
		"pool of nobody":    {"IpamDriver.RequestAddress", `{"PoolID":"x"}`, "create it again"},
		"no address":        {"NetworkDriver.CreateEndpoint", `{"EndpointID":"e"}`, "--ipam-driver overlayd"},
		"address of others": {"NetworkDriver.CreateEndpoint", `{"EndpointID":"e","Interface":{"Address":"10.42.0.5/24"}}`, "not leased"},
		"join out of order": {"NetworkDriver.Join", `{"EndpointID":"e"}`, "start it again"},
		"no JSON":           {"NetworkDriver.Join", `{"EndpointID":`, "read the request"},
		"unknown call":      {"NetworkDriver.Dance", `{}`, "does not know"},
	} {
		if _, text := engineOf(t, newHosts())(c.call, c.body); !strings.Contains(text, c.want) || !strings.HasPrefix(text, "overlayd") {
			t.Errorf("%s: %q lacks %q", name, text, c.want)
		}
	}
}

// An engine that dislikes every pool gets an error instead of asking for ever.
func TestPoolsEnd(t *testing.T) {
	call := engineOf(t, newHosts())
	for range maxPools {
		if _, text := call("IpamDriver.RequestPool", `{"Options":{"network":"blue"}}`); text != "" {
			t.Fatal(text)
		}
	}
	if _, text := call("IpamDriver.RequestPool", `{"Options":{"network":"blue"}}`); !strings.Contains(text, "ip route") {
		t.Errorf("answers %q", text)
	}
}

// Requests without a body never fail for a deletion, and never end the daemon.
func TestEmptyRequests(t *testing.T) {
	call := engineOf(t, newHosts())
	for _, name := range []string{
		"Plugin.Activate", "NetworkDriver.GetCapabilities", "IpamDriver.GetCapabilities", "IpamDriver.GetDefaultAddressSpaces",
		"IpamDriver.ReleasePool", "IpamDriver.ReleaseAddress", "NetworkDriver.DeleteNetwork", "NetworkDriver.Leave",
		"NetworkDriver.DeleteEndpoint", "NetworkDriver.EndpointOperInfo",
	} {
		if _, text := call(name, ""); text != "" {
			t.Errorf("%s: %s", name, text)
		}
	}
	for _, name := range []string{"IpamDriver.RequestPool", "IpamDriver.RequestAddress", "NetworkDriver.CreateNetwork", "NetworkDriver.CreateEndpoint", "NetworkDriver.Join"} {
		if _, text := call(name, ""); text == "" {
			t.Errorf("%s succeeds without a request", name)
		}
	}
}

package netpolicy

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// BenchmarkBridgedChange measures the time from a changed policy in the agent's view to the rules of a bridge. The network has 1,000
// policies, each for a service of ten containers.
func BenchmarkBridgedChange(b *testing.B) {
	const services, containers = 1000, 10_000
	for _, local := range []int{110, 1000} {
		b.Run(fmt.Sprint(local, " local"), func(b *testing.B) {
			linktest.Enter(b)
			n := &Network{Network: &statev1.Network{Name: "blue"}, Self: "here", Endpoints: map[string]*statev1.Endpoint{}}
			for i := range containers {
				id := fmt.Sprint("c", i)
				e := &statev1.Endpoint{Id: id, Node: "there", Name: id, Aliases: []string{fmt.Sprint("app-", i%services)}, Ips: []string{fmt.Sprintf("10.42.%d.%d", i/250, 2+i%250)}}
				if n.Endpoints[id] = e; i < local {
					e.Node = n.Self
					n.Records = append(n.Records, &endpoint.Record{
						Data: endpoint.Data{ID: id, IPs: e.Ips}, State: endpoint.State{Registration: endpoint.Confirmed, Link: endpoint.Up},
					})
				}
			}
			stored := Stored{}
			set := func(service, port int) {
				spec := fmt.Sprintf(`{"select":"app-%d","ingress":[{"from":["app-%d","app-%d"],"ports":["%d"]}],"egress":[{"to":["containers"],"ports":["80","443"]}]}`,
					service, (service+1)%services, (service+100)%services, port)
				stored.Apply(&statev1.Delta{Policy: &statev1.Policy{Network: n.Name, Name: fmt.Sprint("p", service), Spec: spec}})
			}
			for service := range services {
				set(service, 80)
			}
			table, err := nft.Open(nftables.TableFamilyBridge, enforce.BridgeTable)
			linktest.Must(b, err)
			defer table.Close()
			var before *policy.World
			write := func() {
				n.Policies = stored.Of(n.Network)
				w := n.World()
				filter, _, _ := policy.Compile(w), policy.Released(before, w), n.Traits(w)
				change, err := table.Apply(enforce.Bridged(filter, enforce.Bridge{
					Port: func(id string) string { return id }, Subnets: []netip.Prefix{netip.MustParsePrefix("10.42.0.0/16")},
				}))
				if before = w; err != nil || change != nft.Written || len(filter.Isolated) != local {
					b.Fatalf("%d containers are isolated, and the change is %v, %v", len(filter.Isolated), change, err)
				}
			}
			write()
			for i := 0; b.Loop(); i++ {
				set(0, 1000+i)
				write()
			}
		})
	}
}

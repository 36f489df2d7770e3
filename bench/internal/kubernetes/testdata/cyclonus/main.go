// Command cyclonus lets the tests use github.com/mattfenwick/cyclonus as an oracle. It is a module of its own, so that overlayd does not
// depend on that one.
//
// With the address of a pod as its argument, it prints cyclonus's test cases. Without, it answers each question on its input.
package main

import (
	"encoding/json"
	"io"
	"log"
	"os"

	"github.com/mattfenwick/cyclonus/pkg/generator"
	"github.com/mattfenwick/cyclonus/pkg/matcher"
	networkingv1 "k8s.io/api/networking/v1"
)

type question struct {
	Policies []*networkingv1.NetworkPolicy
	Peers    []*matcher.TrafficPeer
	Packets  []struct {
		matcher.Traffic
		From, To  int      // in Peers
		PortNames []string // a Traffic has room for only one
	}
}

func main() {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	if len(os.Args) > 1 {
		must(out.Encode(generator.NewTestCaseGenerator(true, os.Args[1], []string{"x", "y", "z"}, nil, nil).GenerateAllTestCases()))
		return
	}
	for {
		var q question
		err := in.Decode(&q)
		if err == io.EOF {
			return
		}
		must(err)
		policies, allowed := matcher.BuildNetworkPolicies(true, q.Policies), make([]bool, len(q.Packets))
		for i, p := range q.Packets {
			var ingress, egress bool
			p.Source, p.Destination = q.Peers[p.From], q.Peers[p.To]
			for _, p.ResolvedPortName = range append(p.PortNames, "") {
				r := policies.IsTrafficAllowed(&p.Traffic)
				ingress, egress = ingress || r.Ingress.IsAllowed(), egress || r.Egress.IsAllowed()
			}
			allowed[i] = ingress && egress
		}
		must(out.Encode(allowed))
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

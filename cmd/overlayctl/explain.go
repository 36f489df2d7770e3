package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (a *app) explainCommand() *cobra.Command {
	req := &overlaydv1.ExplainRequest{}
	cmd := &cobra.Command{
		Use:   "explain FROM TO [tcp/PORT|udp/PORT]",
		Short: "Follow a packet from one container to another, and say what becomes of it",
		Long: `explain follows a packet from the container FROM to the container TO, through
both hosts, as they are now. Each step says what is decided, and why. If the
packet is lost, the last step says where, and what mends that. Without a port, it
is a ping.

FROM and TO are names of endpoints or of Docker containers, or IP addresses.
NETWORK/NAME says which one is meant where several have the name. One of them may
be outside: a host, or an address that no endpoint has. Then the packet takes the
way out of the network, or comes in by a published port.

With --send, FROM sends such a packet: a ping, an empty datagram, or the beginning
of a connection that is closed again. TO gets it like any other.

explain does not check firewalls inside containers.

Exit codes: 0 if the packet arrives, 1 if it does not or if nobody can say, 2 if
the command line is wrong.`,
		Example: `  overlayctl explain web db tcp/5432
  overlayctl explain blue/web 10.42.0.7`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 3 {
				return exactly("FROM", "TO")(cmd, args)
			}
			return packetArgument(req, args[2])
		},
		ValidArgsFunction: completeNothing(),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.From, req.To = args[0], args[1]
			return request(cmd, a, callTimeout, (*api.Client).Explain, req, func(res *overlaydv1.ExplainResponse) error {
				err := orData(a, func(res *overlaydv1.ExplainResponse) error { return a.printExplanation(req, res) })(res)
				if err == nil && res.Outcome != api.OutcomePasses {
					return errLoss
				}
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&req.Send, "send", false, "have FROM send such a packet, and say where it was seen")
	a.addOutput(cmd)
	return cmd
}

// packetArgument reads a protocol and a port, such as tcp/443.
func packetArgument(req *overlaydv1.ExplainRequest, text string) error {
	protocol, number, _ := strings.Cut(text, "/")
	port, err := strconv.ParseUint(number, 10, 16)
	switch protocol = strings.ToLower(protocol); {
	case protocol == "icmp" && number == "":
		return nil
	case protocol != "tcp" && protocol != "udp", err != nil, port == 0:
		return fmt.Errorf("%q is no protocol with a port: write it as in tcp/443 or udp/53", text)
	}
	req.Protocol, req.Port = protocol, uint32(port)
	return nil
}

func (a *app) printExplanation(req *overlaydv1.ExplainRequest, res *overlaydv1.ExplainResponse) error {
	var out strings.Builder
	what := "A ping"
	if req.Port != 0 {
		what = fmt.Sprintf("A packet to %s port %d", strings.ToUpper(req.Protocol), req.Port)
	}
	most := a.prose()
	fold(&out, "", stepIndent, fmt.Sprintf("%s from %s to %s:", what, res.From, res.To), most)
	out.WriteByte('\n')
	for i, s := range res.Steps {
		mark := map[string]string{api.OutcomeWarns: "WARNING: ", api.OutcomeDrops: "LOST: ", api.OutcomeUnknown: "UNKNOWN: "}[s.Outcome]
		fold(&out, fmt.Sprintf("%d. %s, %s: ", i+1, s.Node, s.Place), stepIndent, mark+s.Decision, most)
		for _, part := range [][2]string{{"Why: ", s.Reason}, {"Remedy: ", s.Remedy}} {
			if part[1] != "" {
				fold(&out, stepIndent+part[0], stepIndent, part[1], most)
			}
		}
	}
	end := map[string]string{api.OutcomePasses: "It arrives.", api.OutcomeDrops: "It does not arrive."}[res.Outcome]
	out.WriteString("\n" + cmp.Or(end, "Nobody can say whether it arrives.") + "\n")
	printSightings(&out, res.Sightings, most)
	_, err := io.WriteString(a.stdout, out.String())
	return err
}

// printSightings tells where a packet that was sent has been seen.
func printSightings(out *strings.Builder, all []*overlaydv1.Sighting, most int) {
	if len(all) == 0 {
		return
	}
	out.WriteString("\nOne was sent:\n")
	for _, s := range all {
		seen := "not seen"
		if s.Seen {
			seen = "seen"
		}
		if s.Drop != "" {
			seen += ", lost: " + s.Drop
		}
		fold(out, fmt.Sprintf("   %s, %s: ", s.Node, s.Place), stepIndent, seen, most)
	}
}

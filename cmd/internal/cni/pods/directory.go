package pods

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Timeouts for required and for optional name lookups.
const needTime, wishTime = 5 * time.Second, time.Second

// Socket returns the path of the agent's socket, given that of the daemon.
func Socket(daemon string) string { return filepath.Join(filepath.Dir(daemon), "orchestrator.sock") }

// Directory finds pods and Services by their names.
type Directory struct {
	Tables func() *state.Replica
	Agent  overlaydv1connect.OrchestratorServiceClient // for Socket
}

// Match is the result of a lookup. A pod and a Service may share a name.
type Match struct {
	Pod      *statev1.Endpoint
	Service  *overlaydv1.PodService
	Backends []Backend // of Service, in the family of its first address
}

// Backend is an endpoint of a Service.
type Backend struct {
	*overlaydv1.Backend
	Pod *statev1.Endpoint // nil if the address is in no block
}

func (d *Directory) list(ctx context.Context, namespace string, limit time.Duration) (*overlaydv1.ListWorkloadsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	res, err := d.Agent.ListWorkloads(ctx, &overlaydv1.ListWorkloadsRequest{Namespace: namespace})
	if err == nil || errors.Is(err, fs.ErrNotExist) { // this host is not a Kubernetes node
		return res, nil
	}
	why := api.Message(err)
	if _, down := errors.AsType[*api.DialError](err); down {
		why = "overlayd-kube does not run on this node"
	}
	return nil, api.Errorf(api.Unavailable, "", "cannot look up names in Kubernetes: %s: use the address of the pod", why)
}

var namespacePattern = lazyregexp.MustCompile(`^[a-z0-9-]{1,63}$`)

// qualify reads NAMESPACE/NAME, NAME in the default namespace, or a DNS name such as NAME.NAMESPACE.svc.
func qualify(text string) (namespace, name string) {
	if namespace, name, ok := strings.Cut(text, "/"); ok {
		return namespace, name
	}
	if labels := strings.SplitN(strings.ToLower(text), ".", 4); len(labels) == 2 || len(labels) > 2 && labels[2] == "svc" {
		return labels[1], labels[0]
	}
	return "default", text
}

// Find looks up a name or address. A nil Directory finds nothing.
func (d *Directory) Find(ctx context.Context, text string) (m Match, err error) {
	if d == nil {
		return m, nil
	}
	t := d.Tables()
	var all *overlaydv1.ListWorkloadsResponse
	a, notIP := netip.ParseAddr(text)
	if notIP == nil {
		text = a.Unmap().String()
		m.Pod = At(t, "", text)
		all, _ = d.list(ctx, "", wishTime) // addresses work without Kubernetes
	} else if namespace, name := qualify(text); namespacePattern.MatchString(namespace) {
		text = namespace + "/" + name
		all, err = d.list(ctx, namespace, needTime)
	}
	names := map[string]string{}
	for _, p := range all.GetPods() {
		for _, ip := range p.Ips {
			names[ip] = p.Name
		}
		if p.Name == text { // a pod in the host's network is known by its addresses alone
			m.Pod = cmp.Or(At(t, p.Name, p.Ips...), &statev1.Endpoint{Ips: p.Ips})
		}
	}
	if name := names[text]; name != "" {
		m.Pod = At(t, name, text)
	}
	for _, s := range all.GetServices() {
		if slices.Contains(s.Ips, text) {
			s.Ips = []string{text}
		} else if s.Name != text {
			continue
		}
		m.Service = s
		for _, b := range s.Backends {
			if strings.Contains(b.Ip, ":") == strings.Contains(cmp.Or(cmp.Or(s.Ips...), s.Backends[0].Ip), ":") {
				m.Backends = append(m.Backends, Backend{b, At(t, names[b.Ip], b.Ip)})
			}
		}
	}
	if notIP != nil && all != nil && m.Pod == nil && m.Service == nil {
		err = api.Errorf(api.NotFound, "", "there is no running pod and no Service %q: "+
			"write NAMESPACE/NAME, as in `kubectl get pods,services -A`", text)
	}
	return m, err
}

// Endpoints returns all pods for the live page, each with its name as its ID.
func (d *Directory) Endpoints(ctx context.Context) (out []*overlaydv1.Endpoint) {
	all, _ := d.list(ctx, "", wishTime) // Findings has the reason
	t, services := d.Tables(), map[string][]string{}
	for _, s := range all.GetServices() {
		for _, b := range s.Backends {
			services[b.Ip] = append(services[b.Ip], s.Name)
		}
	}
	for _, p := range all.GetPods() {
		if e := At(t, p.Name, p.Ips...); e != nil {
			out = append(out, &overlaydv1.Endpoint{
				Id: p.Name, Container: p.Name, Services: services[e.Ips[0]], Ips: e.Ips, Status: api.EndpointAttached,
				NetworkId: e.Network, Network: t.Network(e.Network).GetName(), NodeId: e.Node, Node: t.Node(e.Node).GetName(),
			})
		}
	}
	return out
}

// Findings returns the agent's problems.
func (d *Directory) Findings(ctx context.Context) []*overlaydv1.Finding {
	ctx, cancel := context.WithTimeout(ctx, wishTime)
	defer cancel()
	res, _ := d.Agent.ListProblems(ctx, &overlaydv1.ListProblemsRequest{}) // Kubernetes shows an agent that does not run
	return res.GetFindings()
}

//go:build e2e

package kubernetes

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// startingPod has a postStart hook that needs a server on another node. The kubelet reports the pod's address only after the hook.
func (g *grid) startingPod(t *testing.T) {
	const pods = "api/v1/namespaces/x/pods"
	server := g.member("xa")
	var l *net.TCPListener
	linktest.Must(t, server.Do(func() (err error) { l, err = net.ListenTCP("tcp4", &net.TCPAddr{Port: 8}); return err }))
	defer l.Close()
	g.only(t, "x {podSelector: {matchLabels: {id: xa}}, ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]}")
	g.must(t, http.MethodPost, pods, fmt.Sprintf(`{metadata: {name: hook, labels: {role: client}},
 spec: {nodeName: n3, terminationGracePeriodSeconds: 0, automountServiceAccountToken: false,
  containers: [{name: c, image: "localhost/sleep:1", lifecycle: {postStart: {exec: {command: [nc, "%v", "8"]}}}}]}}`, server.ips[0]))
	defer g.must(t, http.MethodDelete, pods+"/hook", nil)

	linktest.Must(t, l.SetDeadline(time.Now().Add(90*time.Second)))
	hook, err := l.Accept()
	if err != nil {
		t.Fatalf("the hook of an allowed pod does not reach its server: %v", err)
	}
	defer hook.Close()
	out, _ := try(server.node.quickCtl(t) + "explain x/hook x/xa:8")
	linktest.Must(t, has(out, "ingress of x/xa is allowed"))
	var p corev1.Pod
	linktest.Must(t, json.Unmarshal(g.must(t, http.MethodGet, pods+"/hook", nil), &p))
	if p.Status.PodIP != "" {
		t.Error("the kubelet has reported the address during the hook, so this test proves nothing")
	}
}

//go:build e2e

package kubernetes

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// failClosed makes the API server ask a webhook in the second web pod about each new overlayd pod, by way of the first node.
func (s *story) failClosed(t *testing.T) {
	hook := s.web[1]
	sh(t, `cd %s; ip route add 10.96.0.0/16 via %v
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout hook.key -out hook.crt -subj /CN=hook \
			-addext subjectAltName=DNS:hook.default.svc
		kubectl expose pod %s --name hook --port 443`, s.dir, s.sorted()[0].address(0), hook.name)
	sh(t, `echo '---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: hook},
 spec: {podSelector: {matchLabels: {pod: %s}}, ingress: [{ports: [{port: 443}]}]}}' | kubectl create -f -`, hook.name)
	certificate, err := tls.LoadX509KeyPair(s.dir+"/hook.crt", s.dir+"/hook.key")
	linktest.Must(t, err)
	var listener net.Listener
	linktest.Must(t, hook.Do(func() (err error) {
		listener, err = tls.Listen("tcp4", ":443", &tls.Config{Certificates: []tls.Certificate{certificate}})
		return err
	}))
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var review struct{ Request struct{ UID string } }
		_ = json.NewDecoder(r.Body).Decode(&review) // the API server refuses an answer without the UID
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
			"response": {"allowed": true, "uid": %q, "warnings": ["the hook has answered"]}}`, review.Request.UID)
	})}
	go func() { _ = server.Serve(listener) }()
	s.t.Cleanup(func() { server.Close() })
	sh(t, `echo "---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: hook}, webhooks: [{
  name: hook.example.com, failurePolicy: Fail, sideEffects: None, admissionReviewVersions: [v1],
  clientConfig: {caBundle: $(base64 -w0 %s/hook.crt), service: {namespace: default, name: hook}},
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: overlayd}},
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}]}" | kubectl create -f -`, s.dir)
	awaitOutput(t, "kubectl -n overlayd run probe --image none --dry-run=server 2>&1", "the hook has answered")
}

// encrypt turns encryption on, and waits until the pods talk again.
func (s *story) encrypt(t *testing.T) {
	sh(t, "kubectl -n overlayd set env daemonset/overlayd -c agent OVERLAYD_ENCRYPT=true; kubectl apply -f %s; %s", manifest, rolledOut)
	for _, n := range s.nodes {
		awaitOutput(t, n.ctl()+"network inspect pods -o json", `"encrypted": ?true`)
	}
	s.settled(t)
	talk(t, s.web...)
}

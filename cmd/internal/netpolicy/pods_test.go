package netpolicy

import (
	"os"
	"path/filepath"
	"testing"
)

// During an upgrade, a daemon reads the file of the former agent.
func TestPodFileFormat(t *testing.T) {
	const stored = `{"Policies":[{"Group":"shop","Name":"db","Selector":{"Labels":[{"Key":"app","Values":["api"],"Not":true}]},"Audit":true,"Isolates":[true,false],` +
		`"Rules":[[{"Peers":[{"Block":"10.0.0.0/8","Except":["10.1.0.0/16"]},{"Subjects":{"Labels":[{"Key":"app"}]},"Groups":{}}],` +
		`"Ports":[{"Protocol":6,"First":1,"Last":2},{"Protocol":17,"Name":"dns"}]}],null]}],` +
		`"Subjects":[{"ID":"u","Name":"shop/db","Group":"shop","Addresses":["10.244.0.2"],"Labels":{"app":"db"},"Ports":[{"Name":"dns","Protocol":17,"Number":53}],"Local":true}],` +
		`"Groups":{"shop":{"team":"a"}}}`
	file := PodFile(filepath.Join(t.TempDir(), "socket"))
	if w, err := ReadPods(file); w != nil || err != nil || filepath.Base(file) != "pod-policy-1.json" {
		t.Fatalf("without %s: %v, %v", file, w, err)
	}
	if err := os.WriteFile(file, []byte(stored), 0o600); err != nil {
		t.Fatal(err)
	}
	w, err := ReadPods(file)
	if err == nil {
		err = WritePods(file, w)
	}
	if written, _ := os.ReadFile(file); err != nil || string(written) != stored {
		t.Errorf("got %s, %v", written, err)
	}
}

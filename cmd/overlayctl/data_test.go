package main

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"gopkg.in/yaml.v3"

	"github.com/overlayd/overlayd/controlplane/api/apitest"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// TestNumbers prints names that look like numbers beside numbers, in lists and below other messages.
func TestNumbers(t *testing.T) {
	m := &overlaydv1.ListNetworksResponse{Networks: []*overlaydv1.Network{
		{Name: "042", Vni: 7, FdbEntries: 1 << 60, Peers: []string{"12"}, Counters: &overlaydv1.Counters{FramesDropped: 5, DropsByReason: map[string]uint64{"mtu": 4}}},
		{Name: "yes", Device: "a: b\n#"},
	}}
	for format, want := range map[format][]string{
		formatJSON:    {`"name": "042"`, `"vni": 7`, `"fdbEntries": "1152921504606846976"`, `"framesDropped": "5"`},
		formatNumbers: {`"name": "042"`, `"vni": 7`, `"fdbEntries": 1152921504606846976`, `"framesDropped": 5`, `"mtu": 4`, `"12"`},
		formatYAML:    {`name: "042"`, `vni: 7`, `fdbEntries: 1152921504606846976`, `framesDropped: 5`, `mtu: 4`, `- "12"`, `name: "yes"`},
	} {
		var out bytes.Buffer
		a := &app{environment: environment{stdout: &out}, output: format}
		if err := a.printMessage(m); err != nil {
			t.Fatal(err)
		}
		for _, part := range want {
			if !strings.Contains(out.String(), part) {
				t.Errorf("%s has no %s:\n%s", format, part, out.String())
			}
		}
		if format != formatJSON {
			var back struct {
				Networks []struct{ Name, Device string }
			}
			if err := yaml.Unmarshal(out.Bytes(), &back); err != nil || len(back.Networks) != 2 || back.Networks[1].Device != "a: b\n#" {
				t.Errorf("%s reads as %v, %v", format, back, err)
			}
		}
	}
}

// TestNumbersOfTimes checks the types that JSON always encodes as strings.
func TestNumbersOfTimes(t *testing.T) {
	var out bytes.Buffer
	a := &app{environment: environment{stdout: &out}, output: formatNumbers}
	err := a.printMessage(&overlaydv1.ListFDBResponse{Entries: []*overlaydv1.FDBEntry{{Mac: "02:00:00:00:00:01", Age: durationpb.New(90 * time.Second)}}})
	if err != nil || !strings.Contains(out.String(), `"age": "90s"`) {
		t.Errorf("%v\n%s", err, out.String())
	}
	out.Reset()
	err = a.printMessage(&overlaydv1.ListDropsResponse{Drops: []*overlaydv1.Drop{{Count: 3, LastTime: timestamppb.New(now)}}})
	var back struct{ Drops []struct{ Count uint64 } }
	if json.Unmarshal(out.Bytes(), &back) != nil || err != nil || len(back.Drops) != 1 || back.Drops[0].Count != 3 {
		t.Errorf("%v\n%s", err, out.String())
	}
}

func TestQuiet(t *testing.T) {
	socket, _ := apitest.New(content()).Serve(t)
	code, out, errs := call(t.Context(), nil, "network", "ls", "-q", "--socket", socket)
	if code != exitOK || out != "blue\na-longer-name\n" {
		t.Errorf("%d, %q, %s", code, out, errs)
	}
	if code, _, _ = call(t.Context(), nil, "network", "ls", "-q", "-o", "json", "--socket", socket); code != exitUsage {
		t.Errorf("-q and -o together: exit code %d", code)
	}
}

// lines is a writer that calls seen for each write.
type lines func(string)

func (f lines) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

func TestWatch(t *testing.T) {
	socket, _ := apitest.New(content()).Serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n := 0
	var errs bytes.Buffer
	code := run(ctx, []string{"network", "ls", "-q", "--watch", "--socket", socket}, environment{
		stderr: &errs, getenv: func(string) string { return "" }, now: time.Now, namespaces: func() []string { return nil },
		stdout: lines(func(s string) {
			if s != "blue\na-longer-name\n" {
				t.Errorf("got %q", s)
			}
			if n++; n == 2 {
				cancel()
			}
		}),
	})
	if code != exitOK || n != 2 {
		t.Errorf("exit code %d after %d answers, %s", code, n, errs.String())
	}
	if code, _, _ := call(t.Context(), nil, "network", "ls", "--watch", "--socket", socket+"x"); code != exitFailure {
		t.Errorf("without a daemon: exit code %d", code)
	}
}

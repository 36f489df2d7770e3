package compare

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/lab/benchhost"
)

// recordedEnd is a Standalone that notes what it is asked for, and fails.
type recordedEnd struct {
	Standalone
	options benchhost.Options
	request *overlaydv1.OpenBenchRequest
}

var errRecorded = errors.New("recorded")

func (e *recordedEnd) Listen(_ context.Context, o benchhost.Options, _ io.Writer) error {
	e.options = o
	return errRecorded
}

func (e *recordedEnd) Open(
	_ context.Context, o benchhost.Options, r *overlaydv1.OpenBenchRequest, _ func(error),
) (*overlaydv1.OpenBenchResponse, error) {
	e.options, e.request = o, r
	return nil, errRecorded
}

func (e *recordedEnd) Close() error { return nil }

func record(t *testing.T, flags string) (*recordedEnd, error) {
	end := new(recordedEnd)
	top := &cobra.Command{Use: "ctl", SilenceErrors: true, SilenceUsage: true}
	top.PersistentFlags().String("socket", t.TempDir()+"/none", "")
	top.AddCommand(CommandWith(end))
	top.SetArgs(strings.Fields("bench " + flags))
	return end, top.ExecuteContext(t.Context())
}

func TestStandaloneRefusals(t *testing.T) {
	const client = "--to 192.0.2.2 --token T "
	for flags, want := range map[string]string{
		"--listen --html a.html":               "--html has no effect with --listen",
		"--listen --to h2":                     "--to has no effect with --listen",
		"--listen=":                            "is empty",
		"--listen --runs 0":                    "--runs 0 is out of range",
		"--listen --wait 0":                    "--wait 0s is out of range",
		"--listen --port 65533":                "1024 to 65531",
		"--listen --network web":               "is not NAME=PLACE",
		"--listen --network gre=web":           "is taken",
		"--listen --network a=x --network a=y": "is taken",
		"--listen --network <b>=web":           "small letters",
		"--token T":                            "without --to",
		"--to h2 --reverse":                    "need --token",
		"--to h2 --network a=web":              "need --token",
		"--to h2 --contenders wireguard":       "run overlayctl bench --listen",
		client + "--runs 2":                    "without --listen",
		client + "--kernel-port 7803":          "choose another",
		client + "--contenders flannel":        "geneve, gre, ipip, wireguard",
	} {
		if _, err := record(t, flags); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", flags, err, want)
		}
	}
}

func TestStandaloneRequest(t *testing.T) {
	end, err := record(t, "--to [2001:db8::2] --token T --port 9000 --contenders gre --network mine=web")
	if !errors.Is(err, errRecorded) {
		t.Fatal(err)
	}
	if r := end.request; r.Port != 9002 || r.KernelPort != 9001 || end.options.Address != "2001:db8::2" {
		t.Errorf("request %v, options %+v", r, end.options)
	}
	if got := end.request.Contenders; !slices.Contains(got, greName) || !slices.Contains(got, "mine") || slices.Contains(got, ipipName) {
		t.Errorf("contenders: %v", got)
	}
}

// TestAddressWithoutToken checks that the daemon gets it, as a node's name.
func TestAddressWithoutToken(t *testing.T) {
	end, err := record(t, "--to 192.0.2.2")
	if end.request != nil || err == nil || !strings.Contains(err.Error(), "/none") || !strings.Contains(err.Error(), "--listen") {
		t.Errorf("request %v, error %v", end.request, err)
	}
}

func TestLeftOutWarnings(t *testing.T) {
	got := leftOutWarnings([]leftOut{{"a", "no root"}, {"b", "no module"}, {"c", "no root"}})
	if want := []string{"left out a, c: no root.", "left out b: no module."}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzParseNetworks(f *testing.F) {
	for _, seed := range []string{"", "=", "a=", "a=b=c", "flannel=/proc/1/ns/net", "all=x", "a\n=x"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		all, err := parseNetworks([]string{value})
		if err == nil && (all[0].Name+"="+all[0].Place != value || strings.ContainsAny(all[0].Name, " \n,<")) {
			t.Errorf("%q gives %q", value, all)
		}
	})
}

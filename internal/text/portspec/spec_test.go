//test:norace

package portspec

import (
	"slices"
	"strings"
	"testing"
)

// portSpecs has the forms of `docker run -p` with their canonical form, and mistakes with a part of their error.
var portSpecs = map[string]string{
	"80":                       "80",
	":80":                      "80",
	"0:80":                     "80",
	"::80":                     "80",
	"80-90/UDP":                "80-90/udp",
	"8080:80/Tcp":              "8080:80",
	"8080:80/":                 "8080:80",
	":8080:80/sctp":            "8080:80/sctp",
	"08080:080":                "8080:80",
	"8000-8010:9000-9010":      "8000-8010:9000-9010",
	"8000-8010:80":             "8000-8010:80",
	"80-80:80-80":              "80:80",
	"127.0.0.1::80":            "127.0.0.1::80",
	"[::]::80-81":              "[::]::80-81",
	"2001:db8::1:8080:80":      "[2001:db8::1]:8080:80",
	":::8080:80":               "[::]:8080:80",
	"[192.0.2.1]:8080:80":      "192.0.2.1:8080:80",
	"[::ffff:192.0.2.1]:80:80": "192.0.2.1:80:80",
	"target=80":                "80",
	"published=81,target=80,protocol=udp,mode=host": "81:80/udp",

	"":                         "error: not a port",
	"8000-8010:80-81":          "error: equally long",
	"8000:80-81":               "error: equally long",
	"90-80":                    "error: ends before it starts",
	"80-":                      "error: not a port",
	"0-10:80":                  "error: not a port",
	"1-2-3":                    "error: not a port",
	"80-65536":                 "error: not a port",
	"192.0.2.1:80":             "error: not a port",
	"[::ffff:224.0.0.1]:80:80": "error: not an address",
	"80/icmp":                  "error: no protocol",
	"published=80":             "error: not a port",
	"target=80,mode=ingress":   "error: not supported",
}

func TestParsePortSpec(t *testing.T) {
	for in, want := range portSpecs {
		p, err := Parse(in)
		want, fails := strings.CutPrefix(want, "error: ")
		if fails != (err != nil) || fails && !strings.Contains(err.Error(), want) || !fails && p.String() != want {
			t.Errorf("%q is read as %v, %v; want %s", in, p, err, want)
		}
	}
}

func FuzzPortSpec(f *testing.F) {
	for in := range portSpecs {
		f.Add(in)
	}
	f.Fuzz(func(t *testing.T, in string) {
		for _, parse := range []func(string) (Spec, error){Parse, ParseHost} {
			if p, err := parse(in); err == nil {
				if again, err := parse(p.String()); err != nil || again != p {
					t.Errorf("%q is read as %v, and that as %v, %v", in, p, again, err)
				}
			}
		}
	})
}

// Runtimes pass a range port by port, and the protocols in turn.
func TestLongListsBecomeRanges(t *testing.T) {
	var ports []Pair
	for i := range uint16(listedSingly) {
		ports = append(ports, Pair{Port: 1000 + i, ToPort: 1 + i}, Pair{UDP: true, Port: 1000 + i, ToPort: 1 + i})
	}
	if got := Format(ports); !slices.Equal(got, []string{"1000-1511:1-512", "1000-1511:1-512/udp"}) {
		t.Errorf("listed as %q", got)
	}
	if got := Format(ports[:listedSingly]); len(got) != listedSingly {
		t.Errorf("%d single ports are listed in %d elements", listedSingly, len(got))
	}
}

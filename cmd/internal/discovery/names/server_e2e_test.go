//go:build e2e

package names

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// serveUpstream is a resolver of the host. It knows example.com, and big.example.com, which does not fit into a datagram.
func serveUpstream(t *testing.T, at string) {
	t.Helper()
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		r := new(dns.Msg).SetReply(q)
		header := dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: 3600}
		switch strings.ToLower(q.Question[0].Name) {
		case "example.com.":
			r.Answer = []dns.RR{&dns.TXT{Hdr: header, Txt: []string{"from " + at}}}
		case "big.example.com.":
			for i := range 40 {
				r.Answer = append(r.Answer, &dns.TXT{Hdr: header, Txt: []string{fmt.Sprint(i, strings.Repeat("x", 90))}})
			}
		case "refused.example.com.":
			r.Rcode = dns.RcodeRefused
		default:
			r.Rcode = dns.RcodeNameError
			header.Rrtype, header.Name = dns.TypeSOA, "."
			r.Ns = []dns.RR{&dns.SOA{Hdr: header, Ns: ".", Mbox: ".", Minttl: 86400}}
		}
		if _, udp := w.RemoteAddr().(*net.UDPAddr); udp {
			r.Truncate(dns.MinMsgSize)
			if o := q.IsEdns0(); o != nil {
				r.SetEdns0(o.UDPSize(), false)
			}
		}
		_ = w.WriteMsg(r)
	})
	for _, protocol := range []string{"udp", "tcp"} {
		s := &dns.Server{Addr: net.JoinHostPort(at, "53"), Net: protocol, Handler: handler}
		started, ended := make(chan struct{}), make(chan error, 1)
		s.NotifyStartedFunc = func() { close(started) }
		go func() { ended <- s.ListenAndServe() }()
		select {
		case <-started:
		case err := <-ended:
			t.Fatal(err)
		}
		t.Cleanup(func() { linktest.Must(t, s.Shutdown(), <-ended) })
	}
}

// serve starts the server, with resolvers in a file, which it returns.
func serve(t *testing.T, resolvers ...string) (file string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "resolv.conf")
	name(t, file, resolvers...)
	udp, err := net.ListenPacket("udp", own+":53")
	linktest.Must(t, err)
	tcp, err := net.Listen("tcp", own+":53")
	linktest.Must(t, err)
	s, err := Serve(udp, tcp, book{}, NewForwarder(file, func(a netip.Addr) bool { return a.String() == own }, quiet()))
	linktest.Must(t, err)
	t.Cleanup(func() { linktest.Must(t, s.Close()) })
	return file
}

// dig returns what dig prints, without what changes from one time to the next.
func dig(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command("dig", append([]string{"@" + own, "+tries=1", "+timeout=9", "+nostats", "+nocmd"}, args...)...).CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") != "true" {
		t.Skip("needs dig: install bind9-dnsutils")
	}
	if err != nil {
		t.Fatalf("dig %v: %v: %s", args, err, out)
	}
	return string(out)
}

func has(t *testing.T, got string, words ...string) {
	t.Helper()
	for _, w := range words {
		if !strings.Contains(got, w) {
			t.Errorf("there is no %q in\n%s", w, got)
		}
	}
}

func TestOwnNames(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	serveUpstream(t, "127.0.0.2")
	serve(t, "127.0.0.2")
	for _, c := range []struct {
		ask  string
		want []string
	}{
		{"web", []string{"status: NOERROR", "flags: qr aa rd ra", "ANSWER: 1,", "10.42.0.2"}},
		{"WeB.blue. ANY", []string{"status: NOERROR", "WeB.blue.", "10.42.0.2"}},
		{"web +tcp +noedns", []string{"10.42.0.2", "ADDITIONAL: 0"}},
		{"web AAAA", []string{"status: NOERROR", "ANSWER: 0,", "SOA"}},
		{"web MX", []string{"status: NOERROR", "ANSWER: 0,", "SOA"}},
		{"-x 10.42.0.2", []string{"status: NOERROR", "web.blue."}},
		{"-x 10.42.0.3", []string{"status: NXDOMAIN", "SOA"}},
		{"web CH TXT", []string{"status: REFUSED"}},
		{"web +edns=1 +noednsnegotiation", []string{"status: BADVERS"}},
		// Negative answers get a short TTL if the name could become an endpoint. Others are unchanged.
		{"later", []string{"status: NXDOMAIN", "\t5\tIN\tSOA", " 5\n"}},
		{"later.blue", []string{"status: NXDOMAIN", "\t5\tIN\tSOA"}},
		{"www.later.example", []string{"status: NXDOMAIN", "3600\tIN\tSOA", " 86400\n"}},
		{"-x 192.0.2.1", []string{"status: NXDOMAIN", "3600\tIN\tSOA"}},
	} {
		has(t, dig(t, strings.Fields(c.ask)...), c.want...)
	}
}

// A message without the question that its header states gets an answer, and the server goes on.
func TestNoQuestion(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	serve(t, "127.0.0.2")
	c, err := net.Dial("udp", own+":53")
	linktest.Must(t, err)
	defer c.Close()
	_, err = c.Write([]byte{1, 2, 5: 1, 11: 0}) // identifier, no flags, one question
	linktest.Must(t, err, c.SetReadDeadline(time.Now().Add(linktest.Patience)))
	buf := make([]byte, dns.MinMsgSize)
	n, err := c.Read(buf)
	linktest.Must(t, err)
	var r dns.Msg
	linktest.Must(t, r.Unpack(buf[:n]))
	if r.Id != 0x0102 || r.Rcode != dns.RcodeFormatError {
		t.Errorf("the answer is %v", &r)
	}
	has(t, dig(t, "web"), "10.42.0.2")
}

func TestForwarded(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	serveUpstream(t, "127.0.0.2")
	file := serve(t, own, "127.0.0.2") // itself is passed over
	has(t, dig(t, "example.com", "TXT"), "from 127.0.0.2", "status: NOERROR")
	has(t, dig(t, "example.com", "TXT", "+noedns"), "from 127.0.0.2", "ADDITIONAL: 0")
	has(t, dig(t, "big.example.com", "TXT", "+ignore"), "flags: qr tc")
	has(t, dig(t, "big.example.com", "TXT"), "ANSWER: 40", "retrying in TCP")
	has(t, dig(t, "refused.example.com"), "status: REFUSED")

	serveUpstream(t, "127.0.0.3")
	name(t, file, "127.0.0.3")
	has(t, dig(t, "example.com", "TXT"), "from 127.0.0.3")
	name(t, file, own)
	has(t, dig(t, "example.com", "TXT"), "status: SERVFAIL", "names no resolver but this one")
	name(t, file, "127.0.0.4") // where nobody listens
	has(t, dig(t, "example.com", "TXT"), "status: SERVFAIL", "connection refused")
	has(t, dig(t, "web"), "10.42.0.2")
}

// A dead resolver adds little delay next to a working one. On its own, it fails before the client times out.
func TestSilentResolver(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	silent, err := net.ListenPacket("udp", "127.0.0.5:53")
	linktest.Must(t, err)
	defer silent.Close()
	serveUpstream(t, "127.0.0.2")
	file := serve(t, "127.0.0.5", "127.0.0.2")
	for range 20 { // at 1.5 s each it would take half a minute
		has(t, dig(t, "example.com", "TXT"), "from 127.0.0.2")
	}
	name(t, file, "127.0.0.5")
	begun := time.Now()
	has(t, dig(t, "example.com", "TXT"), "status: SERVFAIL", "none of this host's resolvers answers ([127.0.0.5]")
	if took := time.Since(begun); took > 8*time.Second {
		t.Errorf("it took %v to say so", took)
	}
}

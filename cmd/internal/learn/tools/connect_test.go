package tools

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const testServer = "127.0.0.1:80" // in the test's own network namespace

func connect(ctx context.Context, args ...string) (string, error) {
	var out strings.Builder
	cmd := Connect()
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	cmd.SetOut(&out)
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(ctx)
	return out.String(), err
}

func listen(t *testing.T) *net.TCPListener {
	t.Helper()
	l, err := net.Listen("tcp", testServer)
	linktest.Must(t, err)
	t.Cleanup(func() { l.Close() })
	linktest.Must(t, l.(*net.TCPListener).SetDeadline(time.Now().Add(time.Minute)))
	return l.(*net.TCPListener)
}

func accept(t *testing.T, l *net.TCPListener) (conn *net.TCPConn, sourcePort int) {
	t.Helper()
	conn, err := l.AcceptTCP()
	linktest.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	linktest.Must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	return conn, conn.RemoteAddr().(*net.TCPAddr).Port
}

func TestConnectHoldsAndReplaces(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	l := listen(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	done := make(chan error)
	go func() {
		_, err := connect(ctx, "-n", "2", "--hold", "--source-port", "5000", "--timeout", "1m", testServer)
		done <- err
	}()
	lost, lostPort := accept(t, l)
	kept, keptPort := accept(t, l)
	if ports := []int{min(lostPort, keptPort), max(lostPort, keptPort)}; !slices.Equal(ports, []int{5000, 5001}) {
		t.Errorf("the source ports are %v", ports)
	}
	linktest.Must(t, lost.Close())
	if _, port := accept(t, l); port != lostPort {
		t.Errorf("port %d connected again, and %d was closed", port, lostPort)
	}
	if _, err := kept.Write([]byte("x")); err != nil {
		t.Errorf("the other connection was not held: %v", err)
	}
	interrupt()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("connect ended with %v", err)
	}
	if _, err := kept.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after the interruption, the server reads %v", err)
	}
}

func TestConnectRejectsBadInput(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	for want, args := range map[string][]string{
		"--count 0":           {"-n", "0", testServer},
		"--count 1001":        {"-n", "1001", testServer},
		"--source-port 65535": {"-n", "2", "--source-port", "65535", testServer},
		"--timeout 0s":        {"--timeout", "0", testServer},
		"a host and a port":   {"127.0.0.1"},
	} {
		if out, err := connect(t.Context(), args...); out != "" || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %q, %v; want an error with %q", args, out, err, want)
		}
	}
}

func TestSummary(t *testing.T) {
	var out strings.Builder
	err := summarize(&out, []attempt{{took: 3 * time.Second, repeated: 2}, {took: time.Millisecond}, {took: time.Second, repeated: 1}, {err: syscall.EHOSTUNREACH}})
	if want := "3 of 4 opened, slow: 2, longest: 3.000 s, repeated SYNs: 3\n"; out.String() != want || !errors.Is(err, syscall.EHOSTUNREACH) {
		t.Errorf("got %q, %v; want %q", out.String(), err, want)
	}
}

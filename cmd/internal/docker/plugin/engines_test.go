package plugin

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestEngines replays the plugin calls of several Docker versions. Docker 28.5 accepted the replies in its file. The
// files for 27.5 and 29.7 differ from that file where the engines' sources do.
func TestEngines(t *testing.T) {
	files, err := filepath.Glob("testdata/engines/*")
	if err != nil || len(files) == 0 {
		t.Fatalf("no files in testdata/engines: %v", err)
	}
	for _, name := range files {
		t.Run(filepath.Base(name), func(t *testing.T) { replay(t, name) })
	}
}

// replay sends the calls of a file to the driver's socket. Each is a line with its name and body, followed by one with "= " and the
// answer. What the user did is behind "# ".
func replay(t *testing.T, name string) {
	socket := filepath.Join(t.TempDir(), "overlayd.sock")
	l, err := Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	h, served := newHosts(), make(chan error, 1)
	go func() { served <- NewPlugin(h, slog.New(slog.DiscardHandler)).Serve(t.Context(), l) }()
	client := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	user, lines := "", bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		line := lines.Text()
		if strings.HasPrefix(line, "# ") {
			user = line
			continue
		}
		call, body, _ := strings.Cut(line, " ")
		lines.Scan()
		res, err := client.Post("http://plugin/"+call, "application/vnd.docker.plugins.v1.2+json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(res.Body)
		res.Body.Close()
		if want := strings.TrimPrefix(lines.Text(), "= "); err != nil || strings.TrimSpace(string(got)) != want {
			t.Errorf("%s: %s %s\nanswers %s\n   want %s (%v)", user, call, body, got, want, err)
		}
	}
	if len(h.endpoints)+len(h.connected) > 0 {
		t.Errorf("left are the endpoints %v, with the interfaces %v", h.endpoints, h.connected)
	}
	client.CloseIdleConnections()
	l.Close()
	<-served
}

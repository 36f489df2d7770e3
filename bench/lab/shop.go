package lab

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	shopImage = "nginx-lab"
	shopPort  = 8000 // published
)

// shopStack is the stack file of the story swarm-move.
const shopStack = `version: "3.8"
x-backend: &backend
  image: nginx-lab
  command: [nginx, -e, stderr, -c, /etc/backend.conf]
  stop_signal: SIGQUIT
  deploy:
    replicas: 2
    placement: {constraints: [node.role == worker]}
    update_config: {monitor: 1s}
services:
  proxy:
    image: nginx-lab
    command: [nginx, -e, stderr, -c, /etc/proxy.conf]
    ports: ["8000:8080"]
    deploy:
      placement: {constraints: [node.role == manager]}
      restart_policy: {delay: 1s}
  web:
    <<: *backend
    healthcheck: {test: [CMD, nginx, -v], interval: 2s}
  mail: *backend
networks:
  default:
    driver: overlay
`

// nginxConf takes the locations of a server. nginx does not try another address, so a failed request stays visible.
const nginxConf = `daemon off; master_process off; user root; pid /tmp/pid; error_log stderr; events {}
http {
  access_log off; client_max_body_size 0; proxy_next_upstream off;
  client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp; uwsgi_temp_path /tmp; scgi_temp_path /tmp;
  server { listen 8080; %s }
}
`

// shopArchive returns an image with this machine's nginx and its libraries.
func shopArchive(ctx context.Context) ([]byte, error) {
	program, err := exec.LookPath("nginx")
	if err != nil {
		return nil, errors.New("nginx is not installed: apt-get install nginx-light")
	}
	libraries, err := exec.CommandContext(ctx, "ldd", program).Output()
	if err != nil {
		return nil, fmt.Errorf("list the libraries of %s with ldd: %w", program, err)
	}
	files := map[string][]byte{
		"/tmp/":       nil,
		"/etc/passwd": []byte("root:x:0:0::/:\n"),
		"/etc/group":  []byte("root:x:0:\n"),
		"/etc/backend.conf": fmt.Appendf(nil, nginxConf,
			`location / { return 200 $hostname; } location /upload { root /tmp; dav_methods PUT; }`),
		"/etc/proxy.conf": fmt.Appendf(nil, nginxConf,
			`location / { proxy_pass http://web:8080; } location /mail { proxy_pass http://mail:8080; }`),
	}
	for _, path := range append(regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1), program) {
		files[path], err = os.ReadFile(path)
		if err != nil {
			return nil, err
		}
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for path, body := range files {
		if err := w.WriteHeader(&tar.Header{Name: path[1:], Mode: 0o755, Size: int64(len(body))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(body); err != nil {
			return nil, err
		}
	}
	err = w.Close()
	return out.Bytes(), err
}

// place is a host or a container.
type place interface{ Do(func() error) error }

// request sends a GET, or a PUT if body is not nil, on a new connection. It returns the body of a 2xx response.
func request(ctx context.Context, from place, url string, body []byte, limit time.Duration) ([]byte, error) {
	method := http.MethodGet
	if body != nil {
		method = http.MethodPut
	}
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, network, address string) (c net.Conn, err error) {
		err = from.Do(func() error { c, err = (&net.Dialer{Timeout: limit}).DialContext(ctx, network, address); return err })
		return c, err
	}
	res, err := (&http.Client{Timeout: limit, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}).Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("%s: %s", url, res.Status)
	}
	return io.ReadAll(res.Body)
}

// visits holds the results of visit.
type visits struct {
	mu       sync.Mutex
	answered map[string]int // by response body
	total    int
	failed   []error
}

// visit sends 20 requests a second to some URLs in turn, while f runs and for a second afterwards.
func visit(ctx context.Context, from place, urls []string, f func() error) (*visits, error) {
	v := &visits{answered: map[string]int{}}
	sending, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; loop.Sleep(sending, loop.UntilWhole(time.Now(), time.Second/20)); i++ {
			running.Go(func() {
				body, err := request(ctx, from, urls[i%len(urls)], nil, hangTime*time.Second)
				v.mu.Lock()
				defer v.mu.Unlock()
				v.total++
				if err != nil {
					v.failed = append(v.failed, err)
				} else {
					v.answered[string(body)]++
				}
			})
		}
	})
	err := f()
	time.AfterFunc(time.Second, stop)
	running.Wait()
	return v, err
}

func (v *visits) String() string {
	text := fmt.Sprintf("%d of %d requests fail, and answers from %d containers", len(v.failed), v.total, len(v.answered))
	if len(v.failed) > 0 {
		text += fmt.Sprint("; the first: ", v.failed[0])
	}
	return text
}

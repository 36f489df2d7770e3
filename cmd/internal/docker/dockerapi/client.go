package dockerapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"syscall"
	"time"
)

const (
	// engineTime bounds one request to the engine. To make a network it asks the plugin, which asks the cluster.
	engineTime = 30 * time.Second
	// maxResponse is the size limit for a response, in bytes. It allows for tens of thousands of networks.
	maxResponse = 64 << 20
)

// errStopped takes the place of a connection that would start a socket-activated engine.
var errStopped = errors.New("the engine is stopped")

// Client is the API of a Docker engine.
type Client struct{ client *http.Client }

// New returns the client of the engine that listens on a socket, which need not be there yet. It never starts a stopped engine.
func New(socket string) Client { return newClient(socket, (&activation{socket: socket}).stopped) }

// Waking is New for a command of the operator. It starts a socket-activated engine, as the docker command does.
// Its requests may take longer, because the engine compresses and syncs a plugin that it creates.
func Waking(socket string) Client {
	c := newClient(socket, func() bool { return false })
	c.client.Timeout = 4 * engineTime
	return c
}

func newClient(socket string, stopped func() bool) Client {
	return Client{&http.Client{Timeout: engineTime, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			if stopped() {
				return nil, errStopped
			}
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
		DisableKeepAlives: true, // requests are infrequent
	}}}
}

// apiVersion is a version of the engine's API. The zero value means that the engine names none.
type apiVersion struct{ major, minor int }

// minorWithoutIPv4 is the minor version of the API of Docker 28, which has EnableIPv4.
const minorWithoutIPv4 = 48

// version asks for the newest version that the engine speaks. It is not cached: the engine may be replaced between two requests.
func (e Client) version(ctx context.Context) (v apiVersion, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://docker/_ping", nil)
	if err != nil {
		return v, err
	}
	res, err := e.roundTrip(req)
	if err != nil {
		return v, err
	}
	if _, err := fmt.Sscanf(res.Header.Get("Api-Version"), "%d.%d", &v.major, &v.minor); err != nil {
		v = apiVersion{} // a proxy may hide it
	}
	return v, res.Body.Close()
}

// request returns a request in the engine's version of the API. Docker has deprecated those without a version.
func (e Client) request(ctx context.Context, method, path string, body io.Reader) (*http.Request, error) {
	v, err := e.version(ctx)
	if err != nil {
		return nil, err
	}
	if v != (apiVersion{}) {
		path = fmt.Sprintf("/v%d.%d%s", v.major, v.minor, path)
	}
	return http.NewRequestWithContext(ctx, method, "http://docker"+path, body)
}

// Refusal is an error response from the engine. Any other error means that the engine is unavailable.
type Refusal struct {
	text   string
	Status int
}

func (r Refusal) Error() string { return r.text }

// IsNotFound reports whether the engine has answered that there is no such object.
func IsNotFound(err error) bool {
	r, _ := errors.AsType[Refusal](err)
	return r.Status == http.StatusNotFound
}

// Advice says what to do about a failed request. ifAbsent is the advice if there was no connection. An engine that has accepted
// the connection runs, whatever came after.
func Advice(err error, ifAbsent string) string {
	operation, isOperation := errors.AsType[*net.OpError](err)
	if errors.Is(err, errStopped) || isOperation && operation.Op == "dial" {
		return ifAbsent
	}
	if failure, ok := errors.AsType[net.Error](err); ok && failure.Timeout() {
		return "it runs, but is overloaded or hangs; check the host's load and the log of dockerd, and try again"
	}
	return "it accepts connections, but the request failed; check the log of dockerd"
}

// Filters returns the query parameter that selects the objects with any of the values for each key.
func Filters(values map[string][]string) string {
	b, _ := json.Marshal(values) // strings always encode
	return "filters=" + url.QueryEscape(string(b))
}

func filter(key string, values ...string) string { return Filters(map[string][]string{key: values}) }

// Get reads an object into out.
func (e Client) Get(ctx context.Context, path string, out any) error {
	return e.Do(ctx, http.MethodGet, path, nil, out)
}

// roundTrip sends a request. An engine whose handler panics closes the connection and serves on, so a read is repeated once.
// A write is not, because it may have taken effect.
func (e Client) roundTrip(req *http.Request) (*http.Response, error) {
	res, err := e.client.Do(req)
	isRead := req.Method == http.MethodGet || req.Method == http.MethodHead
	if isRead && hungUp(err) {
		res, err = e.client.Do(req)
	}
	if hungUp(err) {
		return nil, fmt.Errorf("the Docker engine closed the connection before it answered; see its log: %w", err)
	}
	return res, err
}

func hungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// Do sends in as JSON and decodes the response into out. Either may be nil.
func (e Client) Do(ctx context.Context, method, path string, in, out any) error {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return err
		}
		body = bytes.NewReader(b)
	}
	return e.Send(ctx, method, path, "application/json", body, out)
}

// Send is Do for a body of any content type.
func (e Client) Send(ctx context.Context, method, path, kind string, body io.Reader, out any) error {
	req, err := e.request(ctx, method, path, body)
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", kind)
	res, err := e.roundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	answer := json.NewDecoder(io.LimitReader(res.Body, maxResponse))
	if res.StatusCode >= http.StatusBadRequest {
		var why struct{ Message string }
		if err := answer.Decode(&why); err != nil || why.Message == "" {
			why.Message = res.Status
		}
		return Refusal{why.Message, res.StatusCode}
	}
	if out == nil {
		return nil
	}
	if err := answer.Decode(out); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the answer of the engine to %s: %w", path, err)
	}
	return nil
}

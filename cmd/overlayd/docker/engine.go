package docker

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
	"time"
)

const (
	// engineTime bounds one request to the engine. To make a network it asks the plugin, which asks the cluster.
	engineTime = 30 * time.Second
	// mostAnswer bounds what is read of an answer, in bytes: some ten thousand networks.
	mostAnswer = 64 << 20
)

// engine is the API of a Docker engine.
type engine struct{ client *http.Client }

// newEngine returns the engine that listens on a socket, which need not be there yet.
func newEngine(socket string) engine {
	return engine{&http.Client{Timeout: engineTime, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
		DisableKeepAlives: true, // it is asked now and then
	}}}
}

// scopeSwarm is the Scope of a network that a Swarm has.
const scopeSwarm = "swarm"

// engineNetwork is a Docker network, as far as it matters here.
type engineNetwork struct {
	ID         string `json:"Id,omitempty"`
	Name       string
	Driver     string `json:",omitempty"`
	Scope      string `json:",omitempty"`
	Attachable bool   `json:",omitempty"`
	Internal   bool   `json:",omitempty"` // its containers get no interface on Docker's own bridge
	EnableIPv4 *bool  `json:",omitempty"` // nil = yes, which is all that engines before 28 know
	EnableIPv6 bool
	IPAM       *engineIPAM       `json:",omitempty"`
	Labels     map[string]string `json:",omitempty"`
	// One with ConfigOnly holds settings for others, which name it in ConfigFrom.
	ConfigOnly bool          `json:",omitempty"`
	ConfigFrom *engineConfig `json:",omitempty"`
}

type engineConfig struct{ Network string }

type engineIPAM struct {
	Driver string
	Config []engineSubnet
}

type engineSubnet struct{ Subnet string }

func (e engine) networks(ctx context.Context) ([]engineNetwork, error) {
	var out []engineNetwork
	err := e.do(ctx, http.MethodGet, "/networks", nil, &out)
	return out, err
}

func (e engine) create(ctx context.Context, n engineNetwork) error {
	if n.EnableIPv4 != nil && !*n.EnableIPv4 { // an older engine ignores the field, and asks for an IPv4 subnet
		v, err := e.version(ctx)
		if err != nil {
			return err
		}
		if v.major == 1 && v.minor < minorWithoutIPv4 {
			return errors.New("a network without IPv4 needs Docker 28 or later: upgrade the engine, or use a network that has an IPv4 subnet too")
		}
	}
	return e.do(ctx, http.MethodPost, "/networks/create", struct {
		engineNetwork
		CheckDuplicate bool
	}{n, true}, nil)
}

func (e engine) remove(ctx context.Context, id string) error {
	return e.do(ctx, http.MethodDelete, "/networks/"+url.PathEscape(id), nil, nil)
}

// apiVersion is a version of the engine's API. The zero value means that the engine names none.
type apiVersion struct{ major, minor int }

// minorWithoutIPv4 is the minor version of the API of Docker 28, which has EnableIPv4.
const minorWithoutIPv4 = 48

// version asks for the newest version that the engine speaks. It is not cached: the engine may be replaced between two requests.
func (e engine) version(ctx context.Context) (v apiVersion, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://docker/_ping", nil)
	if err != nil {
		return v, err
	}
	res, err := e.client.Do(req)
	if err != nil {
		return v, err
	}
	if _, err := fmt.Sscanf(res.Header.Get("Api-Version"), "%d.%d", &v.major, &v.minor); err != nil {
		v = apiVersion{} // a proxy may hide it
	}
	return v, res.Body.Close()
}

// request returns a request in the engine's version of the API. Docker has deprecated those without a version.
func (e engine) request(ctx context.Context, method, path string, body io.Reader) (*http.Request, error) {
	v, err := e.version(ctx)
	if err != nil {
		return nil, err
	}
	if v != (apiVersion{}) {
		path = fmt.Sprintf("/v%d.%d%s", v.major, v.minor, path)
	}
	return http.NewRequestWithContext(ctx, method, "http://docker"+path, body)
}

// refusal is an answer of the engine that says no. Anything else that goes wrong means that it is not there.
type refusal struct {
	text   string
	status int
}

func (r refusal) Error() string { return r.text }

// do asks with an object, if in is one, and reads the answer into out, if that is not nil.
func (e engine) do(ctx context.Context, method, path string, in, out any) error {
	var body io.Reader
	if in != nil {
		b, err := json.Marshal(in)
		if err != nil {
			return err
		}
		body = bytes.NewReader(b)
	}
	return e.send(ctx, method, path, "application/json", body, out)
}

func (e engine) send(ctx context.Context, method, path, kind string, body io.Reader, out any) error {
	req, err := e.request(ctx, method, path, body)
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", kind)
	res, err := e.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	answer := json.NewDecoder(io.LimitReader(res.Body, mostAnswer))
	if res.StatusCode >= http.StatusBadRequest {
		var why struct{ Message string }
		if err := answer.Decode(&why); err != nil || why.Message == "" {
			why.Message = res.Status
		}
		return refusal{why.Message, res.StatusCode}
	}
	if out == nil {
		return nil
	}
	if err := answer.Decode(out); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the answer of the engine to %s: %w", path, err)
	}
	return nil
}

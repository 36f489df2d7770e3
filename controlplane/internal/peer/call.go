package peer

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// Protocols on the control port, as TLS application protocols (RFC 7301).
const (
	ProtocolAPI    = "h2"
	ProtocolRaft   = "overlayd-raft-1"
	ProtocolTunnel = "overlayd-tunnel-1"
)

// Sizes in bytes.
const (
	MaxRequest = 64 << 10 // limit for a request from another node
	MaxMessage = 4 << 20  // limit for one response message
	MaxAnswer  = 1024     // limit for a short JSON response
)

// HandlerOptions are those of the services on the control port. Short responses are not compressed, because a gzip writer allocates
// about a megabyte.
func HandlerOptions() connect.HandlerOption {
	return connect.WithHandlerOptions(connect.WithReadMaxBytes(MaxRequest), connect.WithCompressMinBytes(16<<10))
}

// OnlyFinished is the option of the services that report what a node observes. A handler stops early if its context ends, and the
// caller, whose own timer may fire later, would take the part for the whole. So such a response becomes an error. Streams are not
// covered.
func OnlyFinished() connect.HandlerOption {
	return connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			res, err := next(ctx, req)
			if err == nil && ctx.Err() != nil {
				return nil, Errorf(connect.CodeDeadlineExceeded, "the node did not finish, because it is busy or stopping: try again")
			}
			return res, err
		}
	}))
}

const (
	// CallTimeout limits one request to one manager.
	CallTimeout = 5 * time.Second
	// SyncTimeout limits a request whose answer may be the whole state. Pings detect a dead connection earlier.
	SyncTimeout = 2 * time.Minute
	// QuickTimeout limits a request that a node answers from memory, where the caller must not wait for one that is down.
	QuickTimeout = 2 * time.Second
	// PingAfter and PingTimeout detect dead connections, as after a partition.
	PingAfter, PingTimeout = 5 * time.Second, 5 * time.Second
	// MaxParallel is how many nodes AskAll asks at the same time.
	MaxParallel = 64
)

// Conn has the methods of all services on the control port of one node.
type Conn struct {
	peerv1connect.AuthorityServiceClient
	peerv1connect.CaptureServiceClient
	peerv1connect.ExplainServiceClient
	peerv1connect.FiguresServiceClient
	peerv1connect.JoinServiceClient
	peerv1connect.PeerServiceClient
	peerv1connect.RulesServiceClient
	peerv1connect.SealServiceClient
	peerv1connect.BenchServiceClient
	peerv1connect.SwarmNodeServiceClient
	peerv1connect.HistoryServiceClient
	peerv1connect.DockerHostServiceClient
	peerv1connect.VolumeServiceClient
	client *http.Client
	url    string
}

func newConn(t http.RoundTripper, host string) Conn {
	c, url, limit := &http.Client{Transport: t}, "https://"+host, connect.WithReadMaxBytes(MaxMessage)
	return Conn{
		peerv1connect.NewAuthorityServiceClient(c, url, limit), peerv1connect.NewCaptureServiceClient(c, url, limit),
		peerv1connect.NewExplainServiceClient(c, url, limit), peerv1connect.NewFiguresServiceClient(c, url, limit),
		peerv1connect.NewJoinServiceClient(c, url, limit, clusterversion.PassReports()),
		peerv1connect.NewPeerServiceClient(c, url, limit),
		peerv1connect.NewRulesServiceClient(c, url, limit),
		peerv1connect.NewSealServiceClient(c, url, connect.WithReadMaxBytes(MaxRequest)),
		peerv1connect.NewBenchServiceClient(c, url, connect.WithReadMaxBytes(MaxRequest)),
		peerv1connect.NewSwarmNodeServiceClient(c, url, connect.WithReadMaxBytes(MaxAnswer)),
		peerv1connect.NewHistoryServiceClient(c, url, limit),
		peerv1connect.NewDockerHostServiceClient(c, url, limit),
		peerv1connect.NewVolumeServiceClient(c, url, limit), c, url,
	}
}

func (c Conn) do(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.url+path, body)
	if err != nil {
		return nil, err
	}
	return c.client.Do(req)
}

// AnnounceProcedure receives the changes to the caller's endpoints that the managers do not know yet.
const AnnounceProcedure = "/overlayd/announce"

// Announce calls AnnounceProcedure.
func (c Conn) Announce(ctx context.Context, b *statev1.Batch) (*connect.Response[emptypb.Empty], error) {
	client := connect.NewClient[statev1.Batch, emptypb.Empty](c.client, c.url+AnnounceProcedure, connect.WithReadMaxBytes(MaxAnswer))
	return client.CallUnary(ctx, connect.NewRequest(b))
}

// StatusError is an HTTP status other than OK.
type StatusError string

func (e StatusError) Error() string { return "it answers " + string(e) }

// GetJSON decodes an answer of at most limit bytes.
func (c Conn) GetJSON(ctx context.Context, path string, limit int64, into any) error {
	res, err := c.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, limit))
	if res.StatusCode != http.StatusOK {
		return StatusError(fmt.Sprintf("%s: %.200s", res.Status, b))
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(b, into)
}

// WriteJSON writes the answer for GetJSON.
func WriteJSON(w http.ResponseWriter, answer any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // the caller notices if it does not arrive
}

// Func makes requests over a Conn.
type Func = func(context.Context, Conn) error

// Target is the receiver of requests. It calls f with a Conn and a deadline, perhaps for several receivers in turn.
type Target func(ctx context.Context, f Func) error

// Ask sends one request, such as Conn.GetKeys.
func Ask[Req, Res any](
	ctx context.Context, to Target, method func(Conn, context.Context, *Req) (*Res, error), req *Req,
) (res *Res, err error) {
	err = to(ctx, func(ctx context.Context, c Conn) (err error) {
		res, err = method(c, ctx, req)
		return err
	})
	return res, err
}

// Get requests a short JSON answer.
func Get[T any](ctx context.Context, to Target, path string) (answer T, err error) {
	err = to(ctx, func(ctx context.Context, c Conn) error { return c.GetJSON(ctx, path, MaxAnswer, &answer) })
	return answer, err
}

// Answer is the result of AskAll for one receiver.
type Answer[From, T any] struct {
	From  From
	Value T
	Err   error
}

// AskAll calls ask for all receivers in parallel, and returns the answers in the order of the receivers.
func AskAll[From, T any](receivers []From, ask func(From) (T, error)) []Answer[From, T] {
	return AskInTurns(receivers, MaxParallel, ask)
}

// AskInTurns is AskAll with another limit for the calls at the same time.
func AskInTurns[From, T any](receivers []From, atOnce int, ask func(From) (T, error)) []Answer[From, T] {
	out := make([]Answer[From, T], len(receivers))
	var group errgroup.Group
	group.SetLimit(atOnce)
	for i, r := range receivers {
		group.Go(func() error {
			value, err := ask(r)
			out[i] = Answer[From, T]{r, value, err}
			return nil
		})
	}
	_ = group.Wait() // the errors are in the answers
	return out
}

// Dialer opens a connection for ProtocolAPI.
type Dialer func(context.Context) (*tls.Conn, error)

// Dialed returns a Target whose connection ends with the call. A limit of 0 means none.
func Dialed(host string, limit time.Duration, dial Dialer) Target {
	return func(ctx context.Context, f Func) error {
		if limit > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, limit)
			defer cancel()
		}
		t := dial.transport(wire.Allowance(ctx))
		defer t.CloseIdleConnections()
		return f(ctx, newConn(t, host))
	}
}

// transport speaks HTTP/2 over the connections of dial.
func (dial Dialer) transport(allowance time.Duration) *http.Transport {
	protocols := new(http.Protocols)
	protocols.SetHTTP2(true)
	return &http.Transport{
		Protocols:       protocols,
		HTTP2:           &http.HTTP2Config{SendPingTimeout: PingAfter, PingTimeout: PingTimeout + allowance},
		DialTLSContext:  func(ctx context.Context, _, _ string) (net.Conn, error) { return NetConn(dial(ctx)) },
		IdleConnTimeout: time.Minute,
	}
}

// NetConn converts the result of a dial. A nil *tls.Conn would not be a nil interface.
func NetConn(c *tls.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return c, nil
}

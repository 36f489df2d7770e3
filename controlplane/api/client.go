package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net"
	"net/http"
	"os"
	"os/user"
	"strconv"
	"syscall"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1/overlaydv1connect"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// maxAnswer limits one message from the daemon, in bytes. A full FDB page is about a tenth of this size.
const maxAnswer = 64 << 20

// Client calls the daemon's API over a unix socket.
type Client struct {
	overlaydv1connect.NodeServiceClient
	overlaydv1connect.ClusterServiceClient
	overlaydv1connect.UpgradeServiceClient
	overlaydv1connect.DoctorServiceClient
	overlaydv1connect.SwarmServiceClient
	overlaydv1connect.ExplainServiceClient
	overlaydv1connect.LiveServiceClient
	overlaydv1connect.CaptureServiceClient
	overlaydv1connect.AuthorityServiceClient
	overlaydv1connect.CatalogServiceClient
	overlaydv1connect.HintServiceClient
	overlaydv1connect.LocateServiceClient
	overlaydv1connect.EventServiceClient
	overlaydv1connect.BenchServiceClient
	overlaydv1connect.PolicyServiceClient
	overlaydv1connect.ConfirmServiceClient
	overlaydv1connect.BackupServiceClient
	overlaydv1connect.DockerServiceClient
	overlaydv1connect.SettingsServiceClient
	overlaydv1connect.OrchestratorServiceClient // on the socket of overlayd-kube
	http                                        *http.Client
}

// NewClient returns a client for a unix socket. It connects on the first call. If that fails, the call's error wraps a
// *DialError.
func NewClient(socket string) *Client {
	hc, opts := connection(socket)
	return &Client{
		NodeServiceClient:    overlaydv1connect.NewNodeServiceClient(hc, "http://overlayd", opts...),
		ClusterServiceClient: overlaydv1connect.NewClusterServiceClient(hc, "http://overlayd", opts...),
		UpgradeServiceClient: overlaydv1connect.NewUpgradeServiceClient(hc, "http://overlayd", opts...),
		SwarmServiceClient:   overlaydv1connect.NewSwarmServiceClient(hc, "http://overlayd", opts...),
		DoctorServiceClient:  overlaydv1connect.NewDoctorServiceClient(hc, "http://overlayd", opts...),
		ExplainServiceClient: overlaydv1connect.NewExplainServiceClient(hc, "http://overlayd", opts...),
		LiveServiceClient:    overlaydv1connect.NewLiveServiceClient(hc, "http://overlayd", opts...),
		CatalogServiceClient: overlaydv1connect.NewCatalogServiceClient(hc, "http://overlayd", opts...),
		BenchServiceClient:   overlaydv1connect.NewBenchServiceClient(hc, "http://overlayd", opts...),
		BackupServiceClient:  overlaydv1connect.NewBackupServiceClient(hc, "http://overlayd", opts...),
		DockerServiceClient:  overlaydv1connect.NewDockerServiceClient(hc, "http://overlayd", opts...),
		EventServiceClient:   overlaydv1connect.NewEventServiceClient(hc, "http://overlayd", opts...),
		PolicyServiceClient:  overlaydv1connect.NewPolicyServiceClient(hc, "http://overlayd", opts...),
		ConfirmServiceClient: overlaydv1connect.NewConfirmServiceClient(hc, "http://overlayd", opts...),
		CaptureServiceClient: overlaydv1connect.NewCaptureServiceClient(hc, "http://overlayd", opts...),

		AuthorityServiceClient:    overlaydv1connect.NewAuthorityServiceClient(hc, "http://overlayd", opts...),
		HintServiceClient:         overlaydv1connect.NewHintServiceClient(hc, "http://overlayd", opts...),
		LocateServiceClient:       overlaydv1connect.NewLocateServiceClient(hc, "http://overlayd", opts...),
		SettingsServiceClient:     overlaydv1connect.NewSettingsServiceClient(hc, "http://overlayd", opts...),
		OrchestratorServiceClient: overlaydv1connect.NewOrchestratorServiceClient(hc, "http://overlayd", opts...),
		http:                      hc,
	}
}

// NewOrchestratorClient is NewClient for the socket of overlayd-kube alone. The daemon uses it, because the clients of the
// other services would add megabytes to its binary.
func NewOrchestratorClient(socket string) overlaydv1connect.OrchestratorServiceClient {
	hc, opts := connection(socket)
	return overlaydv1connect.NewOrchestratorServiceClient(hc, "http://overlayd", opts...)
}

// connection returns what the clients of all services on a socket share.
func connection(socket string) (*http.Client, []connect.ClientOption) {
	hc := &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, "unix", socket)
			if err != nil && ctx.Err() == nil {
				err = &DialError{Socket: socket, Err: err}
			}
			return conn, err
		},
		DisableCompression: true, // no benefit on a unix socket
	}}
	opts := []connect.ClientOption{
		connect.WithReadMaxBytes(maxAnswer), connect.WithAcceptCompression("gzip", nil, nil), clusterversion.PassReports(),
	}
	return hc, opts
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// FDB iterates over all pages of a network's forwarding database. It stops at the first error.
func (c *Client) FDB(ctx context.Context, network string) iter.Seq2[*overlaydv1.FDBEntry, error] {
	return pages(func(token string) ([]*overlaydv1.FDBEntry, string, error) {
		res, err := c.ListFDB(ctx, &overlaydv1.ListFDBRequest{Network: network, PageToken: token})
		return res.GetEntries(), res.GetNextPageToken(), err
	})
}

// Endpoints iterates over the endpoints, filtered by network and node. An empty filter matches all. It stops at the
// first error.
func (c *Client) Endpoints(ctx context.Context, network, node string) iter.Seq2[*overlaydv1.Endpoint, error] {
	return pages(func(token string) ([]*overlaydv1.Endpoint, string, error) {
		res, err := c.ListEndpoints(ctx, &overlaydv1.ListEndpointsRequest{Network: network, Node: node, PageToken: token})
		return res.GetEndpoints(), res.GetNextPageToken(), err
	})
}

// pages walks a listing. list returns the page of a token, and the token of the next page or "".
func pages[T any](list func(token string) ([]*T, string, error)) iter.Seq2[*T, error] {
	return func(yield func(*T, error) bool) {
		for token := ""; ; {
			page, next, err := list(token)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, e := range page {
				if !yield(e, nil) {
					return
				}
			}
			token = next
			if token == "" {
				return
			}
		}
	}
}

// BackupTo writes a backup of the cluster to w. Discard the output on error.
func (c *Client) BackupTo(ctx context.Context, w io.Writer) error {
	stream, err := c.Backup(ctx, &overlaydv1.BackupRequest{})
	if err != nil {
		return err
	}
	defer stream.Close()
	for stream.Receive() {
		if _, err := w.Write(stream.Msg().Chunk); err != nil {
			return err
		}
	}
	return stream.Err()
}

// RestoreFrom restores the cluster from the backup in r.
func (c *Client) RestoreFrom(ctx context.Context, r io.Reader) (*overlaydv1.RestoreResponse, error) {
	return sendBackup(ctx, c.Restore, r)
}

// PreviewRestoreFrom returns the effects that RestoreFrom would have.
func (c *Client) PreviewRestoreFrom(ctx context.Context, r io.Reader) (*overlaydv1.RestoreEffects, error) {
	return sendBackup(ctx, c.PreviewRestore, r)
}

// sendBackup streams the backup in r to a method.
func sendBackup[Res any](
	ctx context.Context,
	method func(context.Context) (*connect.ClientStreamForClientSimple[overlaydv1.RestoreRequest, Res], error),
	r io.Reader,
) (*Res, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := method(ctx)
	if err != nil {
		return nil, err
	}
	buf := make([]byte, MaxChunk)
	for last := false; !last; {
		n, err := io.ReadFull(r, buf)
		last = errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !last {
			cancel()
			_, _ = stream.CloseAndReceive() // releases the stream; the error is the cancellation
			return nil, fmt.Errorf("read the backup: %w", err)
		}
		if stream.Send(&overlaydv1.RestoreRequest{Chunk: buf[:n], Last: last}) != nil {
			break // Send returns io.EOF; the response has the cause
		}
	}
	return stream.CloseAndReceive()
}

func isSocket(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().Type() == fs.ModeSocket
}

// DialError says that no daemon could be reached on a socket.
type DialError struct {
	Socket string
	Err    error
}

func (e *DialError) Unwrap() error { return e.Err }

func (e *DialError) Error() string {
	switch {
	case errors.Is(e.Err, fs.ErrNotExist):
		return fmt.Sprintf("overlayd is not running: there is no socket %s; start it, or give the right socket", e.Socket)
	case errors.Is(e.Err, unix.ECONNREFUSED) && !isSocket(e.Socket):
		return fmt.Sprintf("%s is not a socket; give the socket that overlayd logs at startup", e.Socket)
	case errors.Is(e.Err, unix.ECONNREFUSED):
		return fmt.Sprintf("overlayd is not running: nothing listens on %s; start it, or give the right socket", e.Socket)
	case errors.Is(e.Err, fs.ErrPermission):
		return fmt.Sprintf("not allowed to use the socket %s%s", e.Socket, permissionHint(e.Socket))
	}
	return fmt.Sprintf("connect to overlayd on %s: %v", e.Socket, e.Err)
}

// permissionHint says how to get access to a socket. It names the socket's group if it can.
func permissionHint(socket string) string {
	const root = ": become root"
	fi, err := os.Stat(socket)
	if err != nil {
		return root
	}
	st, ok := fi.Sys().(*syscall.Stat_t)
	if !ok || st.Gid == 0 {
		return root
	}
	group := strconv.Itoa(int(st.Gid))
	if g, err := user.LookupGroupId(group); err == nil {
		group = g.Name
	}
	return root + ", or a member of the group " + group
}

// Message returns the text of a Client error for operators, without the transport's prefix.
func Message(err error) string {
	if dial, ok := errors.AsType[*DialError](err); ok {
		return dial.Error()
	}
	if connectionLost(err) {
		// A running daemon closes the connection too, at the deadlines in limits.go. The client cannot tell which has happened.
		// Scripts may match the first five words, which 0.6.0 printed.
		return "overlayd stopped before it answered, or the request has timed out on a busy host: " +
			"check whether your request took effect, for instance with `overlayctl endpoint ls`, before you try again"
	}
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		return ce.Message()
	}
	return err.Error()
}

// connectionLost reports whether the connection to the daemon closed before the response was complete.
func connectionLost(err error) bool {
	if _, isCall := errors.AsType[*connect.Error](err); !isCall {
		return false // a file or another server has ended
	}
	if connect.IsWireError(err) {
		return false // the server sent this error
	}
	for _, x := range []error{io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, unix.ECONNRESET, unix.EPIPE} {
		if errors.Is(err, x) {
			return true
		}
	}
	return false
}

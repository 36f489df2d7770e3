package cri

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const statusURL = "http://containerd/runtime.v1.RuntimeService/Status"

// ErrOtherRuntime means that the runtime cannot be asked, as CRI-O and cri-dockerd cannot.
var ErrOtherRuntime = errors.New("the container runtime is not containerd")

// Folders are paths as the runtime sees them.
type Folders struct {
	Root    string   `json:"-"` // leads to the runtime's root directory
	Plugins []string `json:"PluginDirs"`
	Config  string   `json:"PluginConfDir"`
}

// Ask finds containerd's socket in the arguments of its shim, which is the parent of a container's first process.
func Ask(ctx context.Context) (*Folders, error) {
	shim := fmt.Sprint("/proc/", os.Getppid())
	commandLine, _ := os.ReadFile(shim + "/cmdline") // without it, the runtime is unknown
	socket := socketOf(strings.Split(string(commandLine), "\x00"))
	if socket == "" {
		return nil, ErrOtherRuntime
	}
	folders := &Folders{Root: shim + "/root"}
	response, err := status(ctx, folders.Reach(socket))
	if err == nil {
		err = json.Unmarshal(info(response, "cniconfig"), folders)
	}
	if err != nil {
		return nil, fmt.Errorf("ask containerd at %s for its CNI folders: %w", socket, err)
	}
	if len(folders.Plugins) == 0 || folders.Config == "" {
		return nil, fmt.Errorf("containerd at %s names no CNI folders", socket)
	}
	return folders, nil
}

// socketOf returns the socket in the arguments of a shim that CRI has started, or "".
func socketOf(args []string) string {
	value := func(flag string) string {
		i := slices.Index(args, flag)
		if i < 0 || i+1 == len(args) {
			return ""
		}
		return args[i+1]
	}
	if value("-namespace") != "k8s.io" {
		return ""
	}
	return strings.TrimPrefix(value("-address"), "unix://")
}

// Reach returns the path by which this process reaches one of the runtime, which need not exist. It follows the symbolic links itself,
// because the kernel would resolve an absolute one in this container.
func (f *Folders) Reach(path string) string {
	const maxLinks = 40 // as in path_resolution(7)
	resolved, rest := "/", strings.Split(path, "/")
	for links := 0; len(rest) > 0; {
		next := filepath.Join(resolved, rest[0])
		rest = rest[1:]
		target, err := os.Readlink(f.Root + next)
		if err != nil || links == maxLinks {
			resolved = next
			continue
		}
		links++
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return f.Root + resolved
}

// status returns an encoded StatusResponse. k8s.io/cri-api would bring all of gRPC for this one call. BoolValue has the same encoding
// as a verbose StatusRequest.
func status(ctx context.Context, socket string) ([]byte, error) {
	transport := &http.Transport{Protocols: new(http.Protocols), DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	client := connect.NewClient[wrapperspb.BoolValue, emptypb.Empty](&http.Client{Transport: transport}, statusURL, connect.WithGRPC())
	response, err := client.CallUnary(ctx, connect.NewRequest(wrapperspb.Bool(true)))
	if err != nil {
		return nil, err
	}
	return response.Msg.ProtoReflect().GetUnknown(), nil
}

// info returns a value of the map StatusResponse.info, or nil.
func info(response []byte, key string) []byte {
	const infoField, keyField, valueField = 2, 1, 2
	for _, entry := range fields(response, infoField) {
		keys, values := fields(entry, keyField), fields(entry, valueField)
		if len(keys) == 1 && len(values) == 1 && string(keys[0]) == key {
			return values[0]
		}
	}
	return nil
}

// fields returns the strings or messages that have a number.
func fields(message []byte, wanted protowire.Number) (values [][]byte) {
	for len(message) > 0 {
		number, kind, size := protowire.ConsumeField(message)
		if size < 0 {
			return nil
		}
		if number == wanted && kind == protowire.BytesType {
			_, _, tagSize := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeBytes(message[tagSize:])
			values = append(values, value)
		}
		message = message[size:]
	}
	return values
}

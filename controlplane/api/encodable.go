package api

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// encodable is an interceptor that escapes the strings of a response that are not UTF-8, such as another program's name for a device.
// Without it, one such name would fail the whole call.
func encodable(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		res, err := next(ctx, req)
		if err == nil {
			printable.Encodable(res.Any().(proto.Message))
		}
		return res, err
	}
}

package api

import (
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Kind classifies an API error. The first seven values of overlayd.v1.ErrorInfo.Kind match the error kinds of the
// replicated state.
type Kind = overlaydv1.ErrorInfo_Kind

// The kinds of errors.
const (
	Invalid     = overlaydv1.ErrorInfo_KIND_INVALID     // a field is missing or malformed
	NotFound    = overlaydv1.ErrorInfo_KIND_NOT_FOUND   // the named object does not exist
	Exists      = overlaydv1.ErrorInfo_KIND_EXISTS      // a name, an address or a VNI is taken
	Conflict    = overlaydv1.ErrorInfo_KIND_CONFLICT    // the object was modified concurrently
	Exhausted   = overlaydv1.ErrorInfo_KIND_EXHAUSTED   // no address or VNI is left
	InUse       = overlaydv1.ErrorInfo_KIND_IN_USE      // the object is still in use
	Refused     = overlaydv1.ErrorInfo_KIND_REFUSED     // the change would harm the cluster
	Unavailable = overlaydv1.ErrorInfo_KIND_UNAVAILABLE // no manager, no quorum or no leader can be reached
	NotMember   = overlaydv1.ErrorInfo_KIND_NOT_MEMBER  // this node is in no cluster
)

// codeOf returns the RPC status code for a kind.
func codeOf(kind Kind) connect.Code {
	switch kind {
	case Invalid:
		return connect.CodeInvalidArgument
	case NotFound:
		return connect.CodeNotFound
	case Exists:
		return connect.CodeAlreadyExists
	case Conflict:
		return connect.CodeAborted
	case Exhausted:
		return connect.CodeResourceExhausted
	case InUse, Refused, NotMember:
		return connect.CodeFailedPrecondition
	case Unavailable:
		return connect.CodeUnavailable
	}
	return connect.CodeInternal
}

// Errorf returns an API error. field names the request field, such as subnets[0], and prefixes the message; "" = none.
// The message should state the problem and the fix. errors.Is finds %w arguments only on the server side.
func Errorf(kind Kind, field, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if field != "" {
		err = fmt.Errorf("%s: %w", field, err)
	}
	ce := connect.NewError(codeOf(kind), err)
	// NewErrorDetail fails for messages that cannot be encoded; this one has two plain fields.
	if detail, derr := connect.NewErrorDetail(&overlaydv1.ErrorInfo{Kind: kind, Field: field}); derr == nil {
		ce.AddDetail(detail)
	}
	return ce
}

// ErrNotMember returns the error for a node that is not in a cluster.
func ErrNotMember() error {
	return Errorf(NotMember, "", "this node is in no cluster: create one with `overlayctl init`, or join one with `overlayctl join`")
}

// Info returns the kind and field of an error from Errorf, on the server or the client. For other errors the kind is
// unspecified.
func Info(err error) (Kind, string) {
	ce, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return overlaydv1.ErrorInfo_KIND_UNSPECIFIED, ""
	}
	for _, d := range ce.Details() {
		if m, err := d.Value(); err == nil {
			if info, ok := m.(*overlaydv1.ErrorInfo); ok {
				return info.Kind, info.Field
			}
		}
	}
	return overlaydv1.ErrorInfo_KIND_UNSPECIFIED, ""
}

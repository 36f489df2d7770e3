package peer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// Refusal is the error for a command that the managers rejected. The state is unchanged.
type Refusal struct {
	Kind    statev1.Error_Kind
	Field   string // command field, such as create_network.subnets[0]; "" = none
	Message string // what was wrong and what to do
}

func (r Refusal) Error() string {
	if r.Field != "" {
		return r.Field + ": " + r.Message
	}
	return r.Message
}

// Refusef returns a Refusal that concerns no field.
func Refusef(format string, args ...any) error {
	return Refusal{Kind: statev1.Error_KIND_REFUSED, Message: fmt.Sprintf(format, args...)}
}

// RefusalOf returns the Refusal for an error of the state, or nil.
func RefusalOf(e *statev1.Error) error {
	if e == nil {
		return nil
	}
	return Refusal{Kind: e.Kind, Field: e.Field, Message: e.Message}
}

// Refused is the inverse of RefusalOf. It returns nil if err is not a Refusal.
func Refused(err error) *statev1.Error {
	if r, ok := errors.AsType[Refusal](err); ok {
		return &statev1.Error{Kind: r.Kind, Field: r.Field, Message: r.Message}
	}
	return nil
}

// ToWire turns a Refusal into an error of the API, with the right code. It returns other errors as they are.
func ToWire(err error) error {
	r := Refused(err)
	if r == nil {
		return err
	}
	code := connect.CodeFailedPrecondition
	switch r.Kind {
	case statev1.Error_KIND_INVALID:
		code = connect.CodeInvalidArgument
	case statev1.Error_KIND_NOT_FOUND:
		code = connect.CodeNotFound
	case statev1.Error_KIND_EXISTS:
		code = connect.CodeAlreadyExists
	case statev1.Error_KIND_EXHAUSTED:
		code = connect.CodeResourceExhausted
	}
	ce := connect.NewError(code, err)
	if detail, err := connect.NewErrorDetail(r); err == nil { // never fails for the state's messages
		ce.AddDetail(detail)
	}
	return ce
}

// FromWire returns the Refusal in an error of another node, or else the error itself.
func FromWire(err error) error {
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		for _, d := range ce.Details() {
			m, _ := d.Value() // nil for an unknown detail
			if r, ok := m.(*statev1.Error); ok {
				return RefusalOf(r)
			}
		}
	}
	return err
}

// Errorf returns an error of the API.
func Errorf(code connect.Code, format string, args ...any) error {
	return connect.NewError(code, fmt.Errorf(format, args...))
}

// Unavailable marks an error as transient, unless it is nil or has a code already.
func Unavailable(err error) error {
	if _, coded := errors.AsType[*connect.Error](err); coded || err == nil {
		return err
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// IsTransient reports whether a retry, later or on another manager, may succeed.
func IsTransient(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded, connect.CodeUnknown, connect.CodeCanceled, connect.CodeAborted:
		return err != nil && Refused(err) == nil
	}
	return false
}

// isUnread reports whether a manager rejected a request without reading it. Either its release does not know the call,
// or it does not know yet that this node is a member. Another manager may answer.
func isUnread(err error) bool {
	code := connect.CodeOf(err)
	return (code == connect.CodeUnimplemented || code == connect.CodePermissionDenied) && !connect.IsWireError(err)
}

// Retry calls f until it succeeds, returns an error that is not transient, or ctx ends.
func Retry[T any](ctx context.Context, f func() (T, error)) (T, error) {
	// An attempt that only runs out of time says nothing about the leader: this host may be the slow one.
	problem := "the request to the managers has run out of time"
	for backoff := (loop.Backoff{Min: 50 * time.Millisecond, Max: time.Second}); ; {
		res, err := f()
		if !IsTransient(err) {
			return res, err
		}
		if ctx.Err() == nil {
			problem = "the managers have no leader, or this node does not reach it"
		}
		if !loop.Sleep(ctx, backoff.Fail(time.Now())) {
			return res, Errorf(connect.CodeUnavailable, "%s: %w; see `overlayctl cluster status`", problem, err)
		}
	}
}

package convert

import (
	"context"
	"errors"
	"strings"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Refused reports whether the managers refused a command with an error of this kind, in a field that contains the given text.
func Refused(err error, kind statev1.Error_Kind, field string) bool {
	r, ok := errors.AsType[controlplane.Refusal](err)
	return ok && r.Kind == kind && strings.Contains(r.Field, field)
}

// APIError converts an error of the control plane to the form in which the API reports it.
func APIError(err error) error {
	if err == nil {
		return nil
	}
	if r, ok := errors.AsType[controlplane.Refusal](err); ok {
		return api.Errorf(api.Kind(r.Kind), fieldOf(r.Field), "%s", r.Message)
	}
	switch {
	case errors.Is(err, controlplane.ErrNotMember):
		return api.ErrNotMember()
	case errors.Is(err, controlplane.ErrMember):
		return api.Errorf(api.Refused, "", "%w", err)
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return api.Errorf(api.Unavailable, "", "%s", ErrorText(err))
	}
	if kind, _ := api.Info(err); kind != overlaydv1.ErrorInfo_KIND_UNSPECIFIED {
		return err
	}
	if c, ok := errors.AsType[*connect.Error](err); ok {
		kind := api.Refused
		switch c.Code() {
		case connect.CodeInvalidArgument:
			kind = api.Invalid
		case connect.CodeNotFound:
			kind = api.NotFound
		case connect.CodeAlreadyExists:
			kind = api.Exists
		case connect.CodeAborted:
			kind = api.Conflict
		case connect.CodeResourceExhausted:
			kind = api.Exhausted
		case connect.CodeUnavailable, connect.CodeDeadlineExceeded, connect.CodeCanceled:
			kind = api.Unavailable
		case connect.CodeInternal, connect.CodeUnknown:
			return err
		}
		return api.Errorf(kind, "", "%s", ErrorText(err))
	}
	return err
}

// fieldOf maps a field of a command, or of controlplane.Options, to the field of the API request. It returns "" for a field
// that the daemon fills in, because an operator cannot fix that.
func fieldOf(field string) string {
	command, field, _ := strings.Cut(field, ".")
	switch command {
	case "bootstrap", "add_node":
		switch {
		case field == "node.name":
			return "name"
		case strings.HasPrefix(field, "node.addresses"):
			return "advertise" // without a number: the host's own addresses are put in front
		}
		return ""
	case "update_node", "remove_node":
		switch {
		case field == "id":
			return "node"
		case strings.HasPrefix(field, "addresses"):
			return "advertise"
		}
	case "remove_network":
		return "network"
	case "update_network":
		return map[string]string{"id": "network", "way_out": "internal", "metadata": "metadata", "flood_rate": "flood_rate"}[field]
	case "update_endpoint":
		if field == "id" {
			return "endpoint"
		}
		return strings.Replace(strings.Replace(field, ".prefixes", "", 1), ".macs", "", 1)
	case "remove_endpoint":
		return "endpoint"
	case "confirm_endpoint", "restore":
		return ""
	case "add_endpoint":
		if field == "node" || field == "lease_end" {
			return ""
		}
	}
	return field
}

// ErrorText returns the text of an error without the codes of the RPC protocol.
func ErrorText(err error) string {
	text := err.Error()
	if c, ok := errors.AsType[*connect.Error](err); ok {
		text = strings.ReplaceAll(text, c.Code().String()+": ", "")
	}
	return text
}

// WithHints appends likely causes to the message of an error of the API, which may be nil. Clients do not get the text of a wrapper.
func WithHints(err error, hints ...string) error {
	if err == nil || len(hints) == 0 {
		return err
	}
	kind, field := api.Info(err)
	return api.Errorf(kind, field, "%s; %s", strings.TrimPrefix(api.Message(err), field+": "), strings.Join(hints, "; "))
}

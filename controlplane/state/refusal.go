package state

import (
	"fmt"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// refusal is the reason why a command, or a record of a snapshot or batch, cannot become part of the state. It does
// not implement error, so that a nil refusal cannot become a non-nil error.
type refusal struct {
	kind    statev1.Error_Kind
	field   string // field of the validated message; "" = none
	message string
}

func refuse(kind statev1.Error_Kind, field, format string, args ...any) *refusal {
	return &refusal{kind: kind, field: field, message: fmt.Sprintf(format, args...)}
}

func invalid(field, format string, args ...any) *refusal {
	return refuse(statev1.Error_KIND_INVALID, field, format, args...)
}

// under prefixes the field with the name of the message that contains it.
func (r *refusal) under(outer string) *refusal {
	if r == nil {
		return nil
	}
	if r.field == "" {
		return &refusal{r.kind, outer, r.message}
	}
	return &refusal{r.kind, outer + "." + r.field, r.message}
}

func (r *refusal) toWire() *statev1.Error {
	return &statev1.Error{Kind: r.kind, Field: r.field, Message: r.message}
}

// err converts the refusal to an error, for records from a snapshot or batch.
func (r *refusal) err() error {
	if r == nil {
		return nil
	}
	if r.field == "" {
		return fmt.Errorf("%s", r.message)
	}
	return fmt.Errorf("%s: %s", r.field, r.message)
}

// maxShown is the maximum number of bytes of a value that a message quotes.
const maxShown = 48

// show quotes and truncates an untrusted value for a message.
func show(s string) string {
	if len(s) > maxShown {
		return fmt.Sprintf("%+q... (%d bytes)", s[:maxShown], len(s))
	}
	return fmt.Sprintf("%+q", s)
}

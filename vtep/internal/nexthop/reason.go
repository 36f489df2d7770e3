package nexthop

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
)

// needsSocketError is the result of a successful lookup that rules out the fast path.
type needsSocketError struct {
	id   slowpath.ID
	text string
}

func (e *needsSocketError) Error() string { return e.text }

func needsSocket(id slowpath.ID, format string, args ...any) error {
	return &needsSocketError{id, fmt.Sprintf(format, args...)}
}

// ReasonOf returns the reason for an error of Survey.Find.
func ReasonOf(err error) slowpath.Reason {
	if e, ok := errors.AsType[*needsSocketError](err); ok {
		return slowpath.Reason{ID: e.id}
	}
	if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH) {
		return slowpath.Reason{ID: slowpath.NoRoute}
	}
	return slowpath.Reason{ID: slowpath.LookupFailed, Error: err.Error()}
}

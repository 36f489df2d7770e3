package consensus

import (
	"fmt"
	"io"
)

// ReadBackup verifies a backup and copies its payload to state. It streams, so the output is valid only if the error is
// nil.
func ReadBackup(in io.Reader, state io.Writer) error {
	if _, err := readBackup(in, state); err != nil {
		return fmt.Errorf("read a backup: %w", err)
	}
	return nil
}

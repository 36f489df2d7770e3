package compare

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
)

// resultFile is an output file. It is opened before the measurements, so that a bad path fails at once. A nil resultFile
// stands for none.
type resultFile struct {
	f   *os.File
	old bool // it existed before
}

// createResult returns nil for an empty path.
func createResult(path string) (*resultFile, error) {
	if path == "" {
		return nil, nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	old := errors.Is(err, os.ErrExist)
	if old {
		f, err = os.OpenFile(path, os.O_WRONLY, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("open the file for the results: %w", err)
	}
	return &resultFile{f: f, old: old}, nil
}

// distinct returns an error if the file of a flag would overwrite another one with results.
func distinct(results, flag, path string) error {
	a, errA := os.Stat(results)
	b, errB := os.Stat(path)
	if errA == nil && errB == nil && a.Mode().IsRegular() && os.SameFile(a, b) {
		return fmt.Errorf("%s would overwrite the results in %s: choose another file", flag, results)
	}
	return nil
}

// discard leaves the file as it was.
func (o *resultFile) discard() error {
	if o == nil {
		return nil
	}
	err := o.f.Close()
	if !o.old {
		err = errors.Join(err, os.Remove(o.f.Name()))
	}
	return err
}

// write replaces the content of the file, unless encode fails.
func (o *resultFile) write(encode func(io.Writer) error) (err error) {
	if o == nil {
		return nil
	}
	var content bytes.Buffer
	if err := encode(&content); err != nil {
		return errors.Join(err, o.discard())
	}
	if info, failed := o.f.Stat(); failed == nil && info.Mode().IsRegular() { // a pipe cannot be truncated
		err = o.f.Truncate(0)
	}
	if err == nil {
		_, err = content.WriteTo(o.f)
	}
	if err := cmp.Or(err, o.f.Close()); err != nil {
		return fmt.Errorf("write the results: %w", err)
	}
	return nil
}

package facts

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
)

// Format is the version of the file format. New fields do not change it, because readers ignore them.
const Format = 1

// MaxFile is the largest file that Load reads, in bytes. A host with 250 containers takes less than 2 MB.
const MaxFile = 48 << 20

// Save returns the snapshot as JSON.
func (s *Snapshot) Save() ([]byte, error) {
	s.Format = Format
	data, err := json.Marshal(s)
	if len(data) >= MaxFile {
		return nil, fmt.Errorf("the snapshot has %d MB, and the limit is %d MB: run doctor on the host itself, without --save",
			len(data)>>20, MaxFile>>20)
	}
	return append(data, '\n'), err
}

// Load reads what Save has written.
func Load(r io.Reader) (*Snapshot, error) {
	const hint = "create one with `overlayctl doctor --save FILE`"
	data, err := io.ReadAll(io.LimitReader(r, MaxFile+1))
	if err != nil {
		return nil, err
	} else if len(data) > MaxFile {
		return nil, fmt.Errorf("it is larger than %d MB, so it is not a snapshot: %s", MaxFile>>20, hint)
	}
	var head struct{ Format int }
	switch err := json.Unmarshal(data, &head); {
	case err != nil:
		return nil, fmt.Errorf("it is not a complete snapshot (%w): %s", err, hint)
	case head.Format < 1:
		return nil, errors.New("it is not a snapshot: " + hint)
	case head.Format > Format:
		return nil, fmt.Errorf("it has format %d, and this overlayctl reads up to %d: use a newer overlayctl", head.Format, Format)
	}
	s := new(Snapshot)
	if err := json.Unmarshal(data, s); err != nil {
		return nil, fmt.Errorf("the snapshot is damaged (%w): %s", err, hint)
	} else if hasNull(reflect.ValueOf(s)) {
		return nil, errors.New("the snapshot is damaged (a list has null in it): " + hint)
	}
	for _, n := range s.Namespaces() {
		slices.SortStableFunc(n.Links, func(a, b Link) int { return a.Index - b.Index })
	}
	s.upgradeStalls()
	return s, nil
}

// hasNull reports whether a slice or a map holds a nil pointer. Collectors never write one, so rules do not check.
func hasNull(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Pointer:
		_, opaque := v.Interface().(json.Unmarshaler)
		return !v.IsNil() && !opaque && hasNull(v.Elem())
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() && hasNull(value) {
				return true
			}
		}
	case reflect.Slice, reflect.Map:
		for _, e := range v.Seq2() {
			if e.Kind() == reflect.Pointer && e.IsNil() || hasNull(e) {
				return true
			}
		}
	}
	return false
}

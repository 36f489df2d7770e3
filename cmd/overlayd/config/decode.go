package config

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/text/yamlfile"
)

// decoder reads the file and the flags.
var decoder = yamlfile.Decoder{
	RequireValues: true,
	Scalar: func(dst any) func(string) error {
		switch p := dst.(type) {
		case *addr.VNI:
			return func(s string) (err error) { *p, err = vni(s); return err }
		case *addr.MAC:
			return func(s string) (err error) { *p, err = addr.ParseMAC(s); return err }
		case *slog.Level:
			return func(s string) (err error) { *p, err = level(s); return err }
		}
		return nil
	},
	Defaults: func(item any) {
		if n, ok := item.(*Network); ok {
			n.setDefaults()
		}
	},
}

// decode reads the file into c.
func (c *Config) decode(data []byte) (err error) {
	c.lines, err = decoder.Decode(data, c)
	if e, ok := errors.AsType[*yamlfile.Error](err); ok {
		return &Error{Where: c.line(e.Line), Key: e.Key, Err: e.Err}
	}
	return err
}

// override reads the value of a flag into c.
func (c *Config) override(o Override) error {
	if err := decoder.Set(c, o.Key, o.Values); err != nil {
		return &Error{Where: o.Flag, Err: err}
	}
	c.flags[o.Key] = o.Flag
	return nil
}

func vni(s string) (addr.VNI, error) {
	if n, err := yamlfile.ParseInt(s); err == nil {
		s = strconv.FormatInt(n, 10)
	}
	return addr.ParseVNI(s)
}

func level(s string) (slog.Level, error) {
	levels := []string{"debug", "info", "warn", "error"}
	i := slices.Index(levels, strings.ToLower(s))
	if i < 0 {
		return 0, fmt.Errorf("%q is not a log level: choose from %s", s, strings.Join(levels, ", "))
	}
	return [...]slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError}[i], nil
}

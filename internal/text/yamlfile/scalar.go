package yamlfile

import (
	"encoding"
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/overlayd/overlayd/internal/text/number"
)

// scalarText returns the text of a scalar. Quotes do not matter: the type of the field decides what the text means.
func scalarText(n *yaml.Node) (string, error) {
	text := n.Value
	if n.ShortTag() == "!!binary" && n.Decode(&text) != nil {
		return "", fmt.Errorf("%q is not base64: remove the tag !!binary", n.Value)
	}
	return text, nil
}

// parser returns the function that reads a scalar into dst, or nil if dst takes a list or a group of keys.
func (d Decoder) parser(dst reflect.Value) func(text string) error {
	pointer := dst.Addr().Interface()
	if d.Scalar != nil {
		if set := d.Scalar(pointer); set != nil {
			return set
		}
	}
	switch p := pointer.(type) {
	case *netip.Addr:
		return func(s string) (err error) { *p, err = ParseAddr(s); return err }
	case *netip.Prefix:
		return func(s string) (err error) { *p, err = parsePrefix(s); return err }
	case encoding.TextUnmarshaler:
		return func(s string) error { return p.UnmarshalText([]byte(s)) }
	}
	switch {
	case dst.Kind() == reflect.String:
		return func(s string) error { dst.SetString(s); return nil }
	case dst.Kind() == reflect.Bool:
		return func(s string) error { b, err := parseBool(s); dst.SetBool(b); return err }
	case dst.CanInt() || dst.CanUint():
		return func(s string) error { return setInt(dst, s) }
	}
	return nil
}

// parseBool reads the booleans of YAML 1.1, which include those of YAML 1.2.
func parseBool(s string) (bool, error) {
	switch strings.ToLower(s) {
	case "true", "yes", "y", "on":
		return true, nil
	case "false", "no", "n", "off":
		return false, nil
	}
	return false, fmt.Errorf("%q is neither true nor false: write one of the two", s)
}

// ParseInt reads an integer in any notation of YAML, such as 1400, 0x578, 1_400 or 1.4e3. Leading zeros do not make it octal.
func ParseInt(s string) (int64, error) {
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		return n, nil
	}
	// YAML ignores underscores anywhere after the first character.
	plain := s[:min(len(s), 1)] + strings.ReplaceAll(s[min(len(s), 1):], "_", "")
	var value any
	if (&yaml.Node{Kind: yaml.ScalarNode, Value: number.Unpad(plain)}).Decode(&value) == nil {
		switch v := value.(type) {
		case int:
			return int64(v), nil
		case int64:
			return v, nil
		case float64:
			if v != math.Trunc(v) {
				return 0, fmt.Errorf("%q is not a whole number: write one", s)
			}
			if math.Abs(v) <= 1<<53 { // larger ones are not exact
				return int64(v), nil
			}
		}
	}
	return 0, fmt.Errorf("%q is not a number: write it in decimal digits", s)
}

func setInt(dst reflect.Value, s string) error {
	switch n, err := ParseInt(s); {
	case err != nil:
		return err
	case dst.CanInt() && !dst.OverflowInt(n):
		dst.SetInt(n)
	case dst.CanUint() && n < 0:
		return fmt.Errorf("%d is negative: write a positive number", n)
	case dst.CanUint() && !dst.OverflowUint(uint64(n)):
		dst.SetUint(uint64(n))
	default:
		return fmt.Errorf("%d is out of range: write a smaller number", n)
	}
	return nil
}

// ParseAddr is netip.ParseAddr with errors for the author of a file.
func ParseAddr(s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil {
		if p, perr := netip.ParsePrefix(s); perr == nil {
			return a, fmt.Errorf("%q has a prefix length, where one address is wanted: write %v", s, p.Addr())
		}
		return a, fmt.Errorf("%q is not an IP address: write one such as 192.0.2.1 or 2001:db8::1", s)
	}
	return a, nil
}

func parsePrefix(s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil {
		if a, aerr := netip.ParseAddr(s); aerr == nil {
			bits := 24
			if a.Is6() {
				bits = 64
			}
			return p, fmt.Errorf("%q has no prefix length: write %s/%d, or whatever the length of its subnet is", s, s, bits)
		}
		return p, fmt.Errorf("%q is not an address with a prefix length: write one such as 10.42.0.1/24 or fd42::1/64", s)
	}
	return p, nil
}

package compare

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// bitRate is the value of --rate, in bits a second; 0 = no limit. It implements pflag.Value.
type bitRate float64

// ratePattern accepts the notations of iperf3 and tc. A capital B would mean bytes.
var ratePattern = lazyregexp.MustCompile(`^(\d+(?:\.\d+)?) ?([kKmMgG]?)(?:(?:b|[bB]it)(?:ps|/s)?)?$`)

func (r *bitRate) Set(s string) error {
	m := ratePattern.FindStringSubmatch(strings.TrimSpace(s))
	if m == nil {
		return errors.New("give bits a second, such as 100M or 2.5G")
	}
	v, _ := strconv.ParseFloat(m[1], 64) // a number that is too large becomes infinite
	v *= map[string]float64{"": 1, "k": 1e3, "m": 1e6, "g": 1e9}[strings.ToLower(m[2])]
	if v != 0 && (v < 1e6 || v > 1e12) {
		return errors.New("give 1M to 1000G bits a second, or 0 for no limit")
	}
	*r = bitRate(v)
	return nil
}

func (r bitRate) String() string {
	switch {
	case r == 0:
		return "0"
	case r >= 999.5e6:
		return fmt.Sprintf("%g Gb/s", math.Round(float64(r)/1e7)/100)
	}
	return fmt.Sprintf("%.3g Mb/s", float64(r)/1e6)
}

func (bitRate) Type() string { return "rate" }

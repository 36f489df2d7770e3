package compare

import (
	"errors"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// percent is a share that a flag gives in percent: 5% is 0.05. 0 = the flag is absent. It implements pflag.Value.
type percent float64

// percentPattern requires the sign, because 0.5 could mean a half or half a percent.
var percentPattern = lazyregexp.MustCompile(`^(\d+(?:\.\d+)?) ?%$`)

func (p *percent) Set(s string) error {
	m := percentPattern.FindStringSubmatch(strings.TrimSpace(s))
	if m == nil {
		return errors.New("give a percentage with its sign, such as 5% or 2.5%")
	}
	v, _ := strconv.ParseFloat(m[1], 64) // a number that is too large becomes infinite
	if v < 0.1 || v >= 100 {
		return errors.New("give at least 0.1% and less than 100%")
	}
	*p = percent(v / 100)
	return nil
}

func (p percent) String() string {
	if p == 0 {
		return "0"
	}
	return strconv.FormatFloat(100*float64(p), 'g', 6, 64) + "%"
}

func (percent) Type() string { return "percent" }

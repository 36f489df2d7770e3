package lesson

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	withUnit  = regexp.MustCompile(`^(\d[\d,.]*) ?(?:b|bytes?|bits?|s|secs?|seconds?)$`)
	thousands = regexp.MustCompile(`^\d{1,3}(,\d{3})+$`)
)

// Matches reports whether an answer is one of the accepted ones. Case, spacing, a unit and the base of a number do not matter.
func Matches(answer string, accepted []string) bool {
	return slices.ContainsFunc(accepted, func(a string) bool { return normal(a) == normal(answer) })
}

func normal(answer string) string {
	answer = strings.ToLower(strings.Join(strings.Fields(answer), " "))
	answer = withUnit.ReplaceAllString(strings.TrimSuffix(answer, "."), "$1")
	if thousands.MatchString(answer) {
		answer = strings.ReplaceAll(answer, ",", "")
	}
	base, digits := 10, answer
	if hex, ok := strings.CutPrefix(answer, "0x"); ok {
		base, digits = 16, hex
	}
	if n, err := strconv.ParseInt(digits, base, 64); err == nil {
		return strconv.FormatInt(n, 10)
	}
	return answer
}

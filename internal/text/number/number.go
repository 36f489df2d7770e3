package number

import (
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

var (
	padded = regexp.MustCompile(`^([+-]?)0[0_]*([0-9][0-9_]*)$`)
	// integerTypes are the types of pflag that parse with base 0. Its intSlice and uintSlice are decimal already.
	integerTypes = regexp.MustCompile(`^(u?int(8|16|32|64)?|int(32|64)Slice|count)$`)
)

// Unpad removes the leading zeros of a decimal integer. It returns any other text unchanged.
func Unpad(s string) string { return padded.ReplaceAllString(s, "$1$2") }

// DecimalFlags applies Unpad to every integer flag of a command and of all commands below it. Call it on the complete tree.
func DecimalFlags(cmd *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{cmd.Flags(), cmd.PersistentFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if integerTypes.MatchString(f.Value.Type()) {
				f.Value = decimal{f.Value}
			}
		})
	}
	for _, sub := range cmd.Commands() {
		DecimalFlags(sub)
	}
}

type decimal struct{ pflag.Value }

func (d decimal) Set(s string) error {
	items := strings.Split(s, ",")
	for i, item := range items {
		items[i] = Unpad(item)
	}
	return d.Value.Set(strings.Join(items, ","))
}

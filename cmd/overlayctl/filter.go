package main

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/overlayd/overlayd/internal/text/number"
)

// filter selects the rows of a listing. It is a pflag.Value.
type filter struct {
	fields []protoreflect.FieldDescriptor // fields that can be filtered on
	wanted map[string][]string            // patterns by name of the field
}

// addFilter adds --filter to a listing whose rows have the same type as like.
func addFilter(cmd *cobra.Command, like proto.Message) *filter {
	f := &filter{wanted: map[string][]string{}}
	for all, i := like.ProtoReflect().Descriptor().Fields(), 0; i < all.Len(); i++ {
		if all.Get(i).Message() == nil {
			f.fields = append(f.fields, all.Get(i))
		}
	}
	cmd.Flags().Var(f, "filter", "show only matching rows, such as name=web*; repeat to allow more values or to match more fields")
	completeFlag(cmd, "filter", cobra.FixedCompletions(f.names("="), cobra.ShellCompDirectiveNoSpace|cobra.ShellCompDirectiveNoFileComp))
	return f
}

func (f *filter) names(end string) (out []string) {
	for _, x := range f.fields {
		out = append(out, string(x.Name())+end)
	}
	return out
}

func (f *filter) String() string { return "" }
func (f *filter) Type() string   { return "field=value" }

func (f *filter) Set(s string) error {
	name, pattern, ok := strings.Cut(s, "=")
	if !ok {
		return fmt.Errorf("%q has no value: write it as in name=web", s)
	}
	if !slices.Contains(f.names(""), name) {
		return fmt.Errorf("there is no field %q: choose %s", name, alternatives(f.names("")))
	}
	if _, err := path.Match(pattern, ""); err != nil {
		return fmt.Errorf("%q is not a valid pattern: write \\[ for a bracket", pattern)
	}
	if slices.ContainsFunc(f.fields, func(x protoreflect.FieldDescriptor) bool {
		return string(x.Name()) == name && x.Kind() != protoreflect.StringKind
	}) {
		pattern = number.Unpad(pattern) // vni=042 is vni=42
	}
	f.wanted[name] = append(f.wanted[name], pattern)
	return nil
}

// keeps reports whether m matches the filter. A message without a filtered field does not match.
func (f *filter) keeps(m proto.Message) bool {
	r := m.ProtoReflect()
	for name, patterns := range f.wanted {
		field := r.Descriptor().Fields().ByName(protoreflect.Name(name))
		if field == nil {
			return false
		}
		values := []string{""}
		if list := r.Get(field); field.IsList() && list.List().Len() > 0 {
			values = values[:0]
			for i := range list.List().Len() {
				values = append(values, list.List().Get(i).String())
			}
		} else if !field.IsList() {
			values[0] = list.String()
		}
		if !slices.ContainsFunc(patterns, func(p string) bool {
			return slices.ContainsFunc(values, func(v string) bool { return matches(p, v) })
		}) {
			return false
		}
	}
	return true
}

// matches reports whether value matches a glob pattern. * also matches slashes, which occur in CIDR addresses.
func matches(pattern, value string) bool {
	const slash = "\x00"
	ok, err := path.Match(strings.ReplaceAll(pattern, "/", slash), strings.ReplaceAll(value, "/", slash))
	return err == nil && ok
}

// filtered returns the elements that match f.
func filtered[T proto.Message](f *filter, all []T) []T {
	return slices.DeleteFunc(all, func(m T) bool { return !f.keeps(m) })
}

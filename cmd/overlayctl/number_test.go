package main

import (
	"cmp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// TestFlagsAreDecimal tries every flag of every command. No flag may read 010 as 8, and integer flags still take hexadecimal.
func TestFlagsAreDecimal(t *testing.T) {
	integers := 0
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Set("010") == nil && strings.Trim(f.Value.String(), "[]") == "8" {
				t.Errorf("%s --%s reads 010 as 8", cmd.CommandPath(), f.Name)
			}
			if !strings.HasPrefix(strings.TrimPrefix(f.Value.Type(), "u"), "int") {
				return
			}
			integers++
			for in, want := range map[string]string{"089": "89", "0x2a": "42", "0": "0"} {
				if err := f.Value.Set(in); err != nil || f.Value.String() != want {
					t.Errorf("%s --%s reads %s as %s, %v", cmd.CommandPath(), f.Name, in, f.Value, err)
				}
			}
		})
		for _, sub := range cmd.Commands() {
			walk(sub)
		}
	}
	walk((&app{environment: environment{getenv: func(string) string { return "" }}}).newRoot())
	if integers == 0 {
		t.Error("there is no integer flag")
	}
}

func TestFilterIsDecimal(t *testing.T) {
	network := &overlaydv1.ClusterNetwork{Name: "007", Vni: 42}
	f := addFilter(new(cobra.Command), network)
	if err := cmp.Or(f.Set("vni=042"), f.Set("name=007")); err != nil || !f.keeps(network) {
		t.Errorf("the filter %v drops the network, %v", f.wanted, err)
	}
}

//test:norace

package number

import (
	"testing"

	"github.com/spf13/cobra"
)

func TestUnpad(t *testing.T) {
	for in, want := range map[string]string{
		"042": "42", "0089": "89", "-010": "-10", "+010": "+10", "0_42": "42", "01_000": "1_000", "000": "0", "0": "0", "100": "100",
		"0x2a": "0x2a", "0o52": "0o52", "0b10": "0b10", "00x2a": "00x2a", "0.5": "0.5", "": "",
	} {
		if got := Unpad(in); got != want {
			t.Errorf("Unpad(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestDecimalFlags(t *testing.T) {
	root, sub := &cobra.Command{Use: "root"}, &cobra.Command{Use: "sub", Run: func(*cobra.Command, []string) {}}
	root.AddCommand(sub)
	inherited := root.PersistentFlags().Int8("inherited", 0, "")
	list := sub.Flags().Int64Slice("list", nil, "")
	text := sub.Flags().String("text", "", "")
	DecimalFlags(root)
	root.SetArgs([]string{"sub", "--inherited=-010", "--list=010,0x10", "--text=010"})
	if err := root.Execute(); err != nil || *inherited != -10 || (*list)[0] != 10 || (*list)[1] != 16 || *text != "010" {
		t.Errorf("got %d, %d, %q, %v", *inherited, *list, *text, err)
	}
}

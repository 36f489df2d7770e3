package compare

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/overlayd/overlayd/bench/report"
)

// A log may keep only the end of the output, or only stderr. The cause can come from the other host.
func TestErrorNamesTheFirstFailure(t *testing.T) {
	r := &report.Report{Schema: report.Schema}
	r.Fail("encrypted", "tcp-1", 1, errors.New("nothing arrived\x1b[2J"))
	r.Fail("kernel", "tcp-4", 1, errors.New("refused"))
	cmd := new(cobra.Command)
	cmd.SetOut(io.Discard)
	err := new(settings).run(t.Context(), cmd, func(context.Context) (*report.Report, error) { return r, nil })
	const want = `2 measurements failed; see "Not measured" in the output. The first was tcp-1 on encrypted: nothing arrived`
	if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "\x1b") {
		t.Errorf("the error is %q", err)
	}
}

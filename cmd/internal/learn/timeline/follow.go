package timeline

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Control sequences of a terminal.
const (
	eraseLines = "\r\x1b[%dA\x1b[J" // moves up %d lines and erases to the end of the screen
	noWrap     = "\x1b[?7l"         // cuts long lines, so that each takes one row
	wrap       = "\x1b[?7h"
)

// canRedraw reports whether w is a terminal that can move its cursor.
func canRedraw(w io.Writer) bool {
	f, ok := printable.Raw(w).(*os.File)
	if !ok || os.Getenv("TERM") == "dumb" {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

// follow prints changes as they are recorded, until ctx ends. With redraw it keeps the table of nodes below them.
func (c cluster) follow(ctx context.Context, w io.Writer, dir string, redraw bool) error {
	p := newPrinter(c)
	printed, shown := 0, "" // changes, and the table on the screen
	for first := true; ; first = false {
		h, err := load(dir)
		if err != nil {
			return err
		}
		if h.Recorded < printed { // the lab was reset
			printed = 0
		}
		text := p.changes(h.after(printed))
		printed = h.Recorded
		if first {
			text = p.heading(h) + text
		}
		if redraw {
			if now := table(c.poll(ctx)); text != "" || now != shown {
				if shown != "" {
					text = fmt.Sprintf(eraseLines, strings.Count(shown, "\n")) + text
				}
				text, shown = text+noWrap+now+wrap, now
			}
		}
		if ctx.Err() != nil {
			return nil // the poll was cut short
		}
		if _, err := io.WriteString(printable.Raw(w), text); err != nil {
			return err
		}
		loop.Sleep(ctx, 2*pollInterval)
	}
}

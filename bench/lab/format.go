package lab

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/overlayd/overlayd/internal/text/page"
)

// printCommand prints a command with its host and the elapsed time.
func printCommand(p *page.Page, after time.Duration, host, line string) {
	p.Printf("  %s  %-6s  %s\n", p.Style(page.Faint, fmt.Sprintf("%5.1f s", after.Seconds())), host, line)
}

// quote shows what a command has printed, below that command.
func (d *demo) quote(text string) {
	for line := range strings.Lines(text) {
		d.Printf("%19s%s\n", "", strings.TrimRight(line, " \n"))
	}
}

// grouped formats n with thousands separators.
func grouped(n uint64) string {
	s := strconv.FormatUint(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

func millis(d time.Duration) string { return fmt.Sprintf("%.2f ms", d.Seconds()*1e3) }

func gigabits(bitsPerSecond float64) string { return fmt.Sprintf("%.2f Gb/s", bitsPerSecond/1e9) }

func percent(part float64) string { return fmt.Sprintf("%.2f %%", 100*part) }

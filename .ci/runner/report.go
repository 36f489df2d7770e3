package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// slow is the duration above which a test is listed even if it passes.
	slow = 10 * time.Second
	// marker begins the lines that package testing adds to the output with -test.v=test2json.
	marker = "\x16"
	// named is how many tests the summary names for one reason.
	named = 4
	// recalled is how many messages of a failed test the summary repeats, and width how many characters of each line.
	recalled, width = 12, 300
	// recalledLines is how many lines of each message it repeats, and lastLines how many of the last one.
	recalledLines, lastLines = 4, 30
)

var (
	progress = regexp.MustCompile(`^=== (?:RUN|PAUSE|CONT|NAME|ATTR) +(\S*)`)
	verdict  = regexp.MustCompile(`^\s*--- (PASS|FAIL|SKIP): (\S+)`)
	position = regexp.MustCompile(`^\S+\.go:\d+: `)
)

// report prints results as they come, and remembers which tests ran. It is safe for concurrent use.
type report struct {
	mu      sync.Mutex
	out     io.Writer
	pending map[string]int    // jobs without a result, by suite
	bad     map[string]bool   // suites with a failure
	failed  []string          // suite and test, with its last messages
	ran     map[string]bool   // by package and test, subtests too
	skipped map[string]string // reasons, by the same key
	cpu     time.Duration
}

func newReport(out io.Writer, lists ...[]job) *report {
	r := &report{out: out, pending: map[string]int{}, bad: map[string]bool{}, ran: map[string]bool{}, skipped: map[string]string{}}
	for _, j := range slices.Concat(lists...) {
		r.pending[j.name]++
	}
	return r
}

func (r *report) add(res result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cpu += res.cpu
	text, ended := r.read(res)
	if res.err == nil && !ended {
		res.err = errors.New("the test has not reported a result")
	}
	if res.err != nil {
		r.bad[res.name] = true
		r.failed = append(r.failed, res.name+" "+res.test+recall(text))
		fmt.Fprintf(r.out, "%sFAIL\t%s %s: %v\n", text, res.name, res.test, res.err)
	} else if res.wall >= slow {
		fmt.Fprintf(r.out, "    %s %s took %.0f s, with %.0f s of CPU time\n", res.name, res.test, res.wall.Seconds(), res.cpu.Seconds())
	}
	if r.pending[res.name]--; r.pending[res.name] == 0 && !r.bad[res.name] {
		fmt.Fprintf(r.out, "ok\t%s\n", res.name)
	}
}

// read notes the verdicts in the output of a job. It returns the output without progress lines and without the messages of subtests
// that passed, and whether the job's own test has a verdict.
func (r *report) read(res result) (text string, ended bool) {
	type output struct{ test, line string }
	var lines []output
	var current string
	said := map[string]string{} // the last message of each test
	for line := range strings.Lines(strings.ReplaceAll(res.output, marker, "\n"+marker)) {
		line, framing := strings.CutPrefix(line, marker)
		message := strings.TrimSpace(line)
		if m := progress.FindStringSubmatch(line); framing && m != nil {
			current = m[1]
			continue
		}
		if m := verdict.FindStringSubmatch(line); framing && m != nil {
			key := strings.TrimSuffix(res.name, " (race)") + " " + m[2]
			if m[1] == "SKIP" {
				r.skipped[key] = said[m[2]]
			} else {
				r.ran[key] = true
			}
			if m[1] == "PASS" && m[2] != res.test {
				lines = slices.DeleteFunc(lines, func(o output) bool { return o.test == m[2] && strings.HasPrefix(o.line, "    ") })
			}
			ended = ended || m[2] == res.test
		} else if position.MatchString(message) {
			said[current] = position.ReplaceAllString(message, "")
		}
		if message != "" {
			lines = append(lines, output{current, strings.TrimSuffix(line, "\n") + "\n"})
		}
	}
	var b strings.Builder
	for _, o := range lines {
		b.WriteString(o.line)
	}
	return b.String(), ended
}

// recall returns the beginning of each of the last messages in a test's output. Logs of daemons can bury them, and CI keeps only
// the end of a long output. Package testing does not tell errors from logs, and an error may begin with a line that says little.
func recall(text string) string {
	var messages [][]string
	indent := "" // of the further lines of the current message; "" = there is no such message
	for line := range strings.Lines(text) {
		short := strings.TrimSpace(line)
		switch {
		case indent != "" && strings.HasPrefix(line, indent):
			messages[len(messages)-1] = append(messages[len(messages)-1], fmt.Sprintf("\n        %.*s", width, short))
		case position.MatchString(short):
			indent = line[:strings.Index(line, short)] + "    "
			messages = append(messages, []string{fmt.Sprintf("\n    %.*s", width, short)})
		default:
			indent = ""
		}
	}
	var kept []string
	for i, lines := range messages {
		most := recalledLines
		if i == len(messages)-1 {
			most = lastLines
		}
		if more := len(lines) - most; more > 0 {
			lines = append(lines[:most], fmt.Sprintf("\n        and %d more lines", more))
		}
		if m := strings.Join(lines, ""); !slices.Contains(kept, m) {
			kept = append(kept, m)
		}
	}
	return strings.Join(kept[max(0, len(kept)-recalled):], "")
}

// finish prints the summary, and reports whether all is well.
func (r *report) finish(took time.Duration, strict bool) bool {
	fmt.Fprintf(r.out, "# took %.0f s; the tests used %.0f s of CPU time\n", took.Seconds(), r.cpu.Seconds())
	byReason := map[string][]string{}
	for _, key := range slices.Sorted(maps.Keys(r.skipped)) {
		if !r.ran[key] {
			byReason[r.skipped[key]] = append(byReason[r.skipped[key]], key)
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		tests := byReason[reason]
		if len(tests) > named && !strict {
			tests = append(tests[:named-1], fmt.Sprintf("and %d more", len(tests)-named+1))
		}
		if reason == "" {
			reason = "no reason given"
		}
		fmt.Fprintf(r.out, "left out: %s: %s\n", reason, strings.Join(tests, ", "))
	}
	if len(byReason) > 0 && os.Geteuid() != 0 {
		fmt.Fprintln(r.out, "`sudo make deps test` runs all tests.")
	} else if len(byReason) > 0 {
		fmt.Fprintln(r.out, "`make deps` installs the programs that tests need.")
	}
	for _, name := range r.failed {
		fmt.Fprintln(r.out, "failed:", name)
	}
	return len(r.failed) == 0 && (!strict || len(byReason) == 0)
}

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	// marker begins the lines that package testing adds to the output with -test.v=test2json.
	marker = "\x16"
	// recalled is how many messages of a failed test the summary repeats, and width how many characters of each line.
	recalled, width = 12, 300
	// recalledLines is how many lines of each message it repeats, and lastLines how many of the last one.
	recalledLines, lastLines = 4, 30
)

var (
	progress = regexp.MustCompile(`^=== (?:RUN|PAUSE|CONT|NAME|ATTR) +(\S*)`)
	verdict  = regexp.MustCompile(`^\s*--- (PASS|FAIL|SKIP): (\S+)`)
	position = regexp.MustCompile(`^\S+\.go:\d+: `)
	// programLog is the first line of a message in which a test bed shows what a daemon or a host has logged.
	programLog = regexp.MustCompile(`^\S+\.go:\d+: (the )?logs? of .*:$`)
)

// transcript is what the output of a test says.
type transcript struct {
	text    string            // without progress lines and without the messages of subtests that passed
	ended   bool              // the test itself has a verdict
	skipped map[string]string // reasons, by test or subtest
}

// readOutput reads the output of the top-level test name.
func readOutput(name, raw string) transcript {
	t := transcript{skipped: map[string]string{}}
	type output struct{ test, line string }
	var lines []output
	var current string
	said := map[string]string{} // the last message of each test
	for line := range strings.Lines(strings.ReplaceAll(raw, marker, "\n"+marker)) {
		line, framing := strings.CutPrefix(line, marker)
		message := strings.TrimSpace(line)
		if m := progress.FindStringSubmatch(line); framing && m != nil {
			current = m[1]
			continue
		}
		if m := verdict.FindStringSubmatch(line); framing && m != nil {
			if m[1] == "SKIP" {
				t.skipped[m[2]] = said[m[2]]
			}
			if m[1] == "PASS" && m[2] != name {
				lines = slices.DeleteFunc(lines, func(o output) bool { return o.test == m[2] && strings.HasPrefix(o.line, "    ") })
			}
			t.ended = t.ended || m[2] == name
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
	t.text = b.String()
	return t
}

// recall returns the beginning of each of the last messages in a test's output. Logs of daemons can bury them, and CI keeps only
// the end of a long output, so those logs are left out. Package testing does not tell errors from other messages, and an error may begin
// with a line that says little.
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
	messages = slices.DeleteFunc(messages, func(lines []string) bool { return programLog.MatchString(strings.TrimSpace(lines[0])) })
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

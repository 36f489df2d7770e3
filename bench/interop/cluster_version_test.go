//go:build e2e

package interop

import (
	"regexp"
	"strings"
	"testing"

	lab "github.com/overlayd/overlayd/bench/testbed"
)

// TestCommandsNameVersionRaise runs commands that end the way back to 0.3.0. Each says so once, and so does its dry run.
func TestCommandsNameVersionRaise(t *testing.T) {
	all, _ := members(t, lab.IPv4, 1, nil)
	join(t, all, 1)
	m, dir := all[0], t.TempDir()
	warning := regexp.MustCompile(`cannot go back to (0.6.0 or 0.5.0 or 0.4.0 or )?0.3.0`)
	warns := func(line string, times int) {
		t.Helper()
		const audit = "{network: blue, policies: [{name: db, select: db, mode: audit, ingress: []}]}"
		_, errs, code := m.feed(audit, strings.Fields(line)...)
		if code != 0 || len(warning.FindAllString(errs, -1)) != times {
			t.Fatalf("%s: exit code %d, %q: want %d warnings", line, code, errs, times)
		}
	}
	warns("network create blue --encrypted --service-addresses", 0)
	warns("endpoint add blue --label tier=db --netns "+emptyContainer(t, "db").name, 0)
	m.sh("backup %s/4", dir)
	for i, line := range []string{"policy apply -", "cluster finish-upgrade", "restore " + dir + "/5"} {
		warns(line+" --dry-run", 1)
		m.prints(`version +4\n.*go back to 0.6.0, 0.5.0, 0.4.0 or 0.3.0\n`, "cluster", "inspect")
		warns(line, 1)
		want := `version +5\n.*go back to 0.6.0, 0.5.0 or 0.4.0\n`
		if line == "cluster finish-upgrade" {
			want = `version +8\nrollback +[^0-9]*\n`
		}
		m.prints(want, "cluster", "inspect")
		warns(line+" --dry-run", 0)
		if i == 0 {
			m.sh("backup %s/5", dir)
		}
		warns("restore "+dir+"/4", 0)
	}
}

package course

import (
	"regexp"
	"testing"
)

// Every lesson of the course passes `learn test` for a user without privileges.
func TestLessons(t *testing.T) {
	m := newMachine(t)
	rows := regexp.MustCompile(`(?m)^ +\d+  (\S+)`).FindAllStringSubmatch(m.newStudent(t).run("overlayctl learn"), -1)
	if len(rows) != 12 {
		t.Fatalf("the course has %d lessons", len(rows))
	}
	for _, row := range rows {
		t.Run(row[1], func(t *testing.T) {
			inOrder(t, m.newStudent(t).run("overlayctl learn test --seed 1 "+row[1]), row[1], "ok step 1", "trials passed")
		})
	}
}

//go:build e2e

package course

import (
	"fmt"
	"strings"
	"testing"
)

func TestNewLesson(t *testing.T) {
	s := newMachine(t).newStudent(t)
	inOrder(t, s.run(`overlayctl learn new "my lesson" && overlayctl learn test "my lesson"`), `overlayctl learn './my lesson'`, "rejects", "trials passed")
	s.run(`echo mine >> "my lesson/lesson.md"`)
	out, code := s.try(`overlayctl learn new "my lesson"`)
	if inOrder(t, out, "exists already"); code != 1 {
		t.Errorf("exit code %d", code)
	}
	inOrder(t, s.run(`overlayctl learn handout "my lesson"`), "<h1>The wrong number", "Step 2: Fix it", "mine")
	inOrder(t, s.run(`overlayctl learn handout --solutions --markdown "my lesson"`), "# The wrong number", "**Answer:** ‹WRONG›")
	// A teacher tests a lesson from its own shell.
	inOrder(t, s.play("./my lesson", `overlayctl learn test "./my lesson"`, "task"), "trials passed", "Step 1 of 2")
	// It runs by path, also from a Windows editor.
	s.run(`sed -i 's/$/\r/' "my lesson"/*`)
	inOrder(t, s.play("./my lesson", "solution | bash", "check", "solution | bash", "check"),
		"The wrong number", "Right.", "saw no reply", "ok expected no change on h1", "mine", "You have finished")
}

// 0.5.0 has no subcommand assign, so a teacher's folder may have that name.
func TestLessonNamedAssign(t *testing.T) {
	s := newMachine(t).newStudent(t)
	out, _ := s.try("overlayctl learn assign")
	inOrder(t, out, "assign needs a lesson")
	s.run("overlayctl learn new assign")
	inOrder(t, s.play("assign", "solution | bash"), "Step 1 of 2", "Step 2 of 2")
	inOrder(t, s.run("overlayctl learn assign --restart < /dev/null"), "Step 1 of 2")
	out, _ = s.try("overlayctl learn assign --seed secret")
	inOrder(t, out, "assign needs a lesson")
}

// `learn test` finds each way in which a lesson can be wrong, and says where.
func TestBadLessons(t *testing.T) {
	m := newMachine(t)
	for name, c := range map[string]struct{ file, edit, want string }{
		"no fault":        {"break.sh", `s/"$WRONG"/"$VNI"/`, "step 2: the checks pass before the solution (|steps.yaml, line 26)"},
		"bad solution":    {"steps.yaml", `27s/4789/4790/`, "line 26) does not pass: expected a reply when h1 pings 10.42.0.2 saw no reply"},
		"weak checks":     {"steps.yaml", `/unchanged/,+1d`, `the wrong solution "change h1 instead"|passes: add a check`},
		"wrong answer":    {"steps.yaml", `s/answer $WRONG/answer 1/`, `step 1: the solution|answers "1"`},
		"right mistake":   {"steps.yaml", `s/answer: $VNI/answer: $WRONG/`, "is a right answer"},
		"failing break":   {"break.sh", `s/link del blue0/link del red0/`, `break.sh: the script at line 1 failed|Cannot find device "red0"|line 3: on h2 ip link del red0`},
		"misspelt tool":   {"steps.yaml", `28s/on h2/onn h2/`, "steps.yaml: line 28: onn: command not found"},
		"misspelt value":  {"steps.yaml", `27s/$VNI/$VNNI/`, "steps.yaml: line 27: VNNI: unbound variable"},
		"broken check":    {"steps.yaml", `s/- ping: .*/- {run: pingg h2, expect: a reply}/`, "the check at line 19 does not work|pingg: command not found"},
		"bad filter":      {"steps.yaml", `s/- ping: .*/- {wire: {on: h1, filter: udp prot 1, while: "true"}, expect: x}/`, `line 19: the filter "udp prot 1" is wrong`},
		"closed solution": {"steps.yaml", `s/    ask: Make/    closed: h2\n&/`, "no login on h2"},
		"unknown key":     {"steps.yaml", `s/solution:/solutoin:/`, "steps.yaml: line 11: steps[0].solutoin: unknown key: did you mean solution?"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			out, code := m.newStudent(t).try(fmt.Sprintf("overlayctl learn new l > /dev/null && sed -i '%s' l/%s && overlayctl learn test l", c.edit, c.file))
			if inOrder(t, out, strings.Split(c.want, "|")...); code != 1 {
				t.Errorf("exit code %d", code)
			}
		})
	}
}

// The other kinds of steps and checks, and a teacher's own program.
func TestKindsOfSteps(t *testing.T) {
	s := newMachine(t).newStudent(t)
	s.run("overlayctl learn new l && mkdir l/bin && rm l/break.sh")
	s.write("l/bin/secret", "#!/bin/sh\r\n# secret prints it.\r\necho swordfish\r\n")
	s.write("l/steps.yaml", `steps:
  - {title: Guess, ask: "Will it work?", choices: [yes, no], remember: GUESS, explain: "You said $GUESS."}
  - {title: Ask, ask: "Still $GUESS? \e[2J", answer_from: secret, solution: answer $(secret), setup: on h2 serve 80}
  - title: Hide
    ask: Cut the overlay, on which `+"`serve`"+` runs.
    check:
      - {wire: {on: h2, received: true, contains: swordfish, none: true, while: "echo swordfish > /dev/udp/h2.blue/9; ping -c 1 -W 1 h2.blue || true"}, expect: no secret on the wire}
      - {udp: {from: h1, to: h2}, fails: true}
    solution: on h2 ip link set eth0 down
`)
	inOrder(t, s.play("./l", "answer maybe", "answer No"), "write answer yes, or answer no", "Noted.", "You said no.", `Still no? \x1b[2J`)
	help := s.play("./l", "learn-help")
	if inOrder(t, help, "hint", "serve PORT", "`secret` prints it."); strings.Contains(help, "timeline") {
		t.Errorf("help lists the tools of other lessons:\n%s", help)
	}
	inOrder(t, s.play("./l", "answer carp", "answer Swordfish", "ping -c 1 h2.blue", "check", "solution | bash", "check"),
		"Still no?", "Not yet.", "Right.", "not yet expected no secret on the wire saw 1 such packet", "ok expected that this fails", "You have finished")
}

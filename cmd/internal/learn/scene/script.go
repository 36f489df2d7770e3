package scene

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
)

const (
	scriptLimit = 2 * time.Minute
	outputLimit = 4 << 10 // bytes at the end of a script's output that are kept
)

// RoleEnv tells the commands of the shell that a script calls them, and for whom.
const RoleEnv = "OVERLAYD_LEARN_ROLE"

// Role is the user that a script runs for. In any script, `answer` and `check` only record their arguments.
type Role string

const (
	Teacher Role = "teacher" // may enter closed places
	Student Role = "student"
)

// Run runs a script that has to succeed. The error has its file and line, and the end of its output.
func (s *Scene) Run(ctx context.Context, script lesson.Script, role Role) error {
	const trap = `trap '[ "$BASH_SUBSHELL" != 0 ] || echo "line $LINENO: $BASH_COMMAND: exit status $?" >&2' ERR; `
	if script.Text == "" {
		return nil
	}
	out, err := s.bash(ctx, script, role, trap)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return fmt.Errorf("%s: the script at line %d failed (%w): fix it, or append `|| true` to a command that may fail:\n%s",
		s.Lesson.Where(script.File), script.Line, err, out)
}

// bash runs a script on the first host, with errexit and nounset. Its background processes stay, unless it is interrupted or takes
// too long.
func (s *Scene) bash(ctx context.Context, script lesson.Script, role Role, prefix string) (output string, err error) {
	// Output goes to a file, because a background process would keep a pipe open.
	log, err := os.CreateTemp(Dir, "script-")
	if err != nil {
		return "", err
	}
	defer log.Close()
	os.Remove(log.Name())
	// Empty lines in front make bash count lines as the lesson's file does.
	file := log.Name() + "." + script.File
	if err := os.WriteFile(file, []byte(prefix+strings.Repeat("\n", max(0, script.Line-1))+script.Text), 0o600); err != nil {
		return "", err
	}
	defer os.Remove(file)
	limited, cancel := context.WithTimeout(ctx, scriptLimit)
	defer cancel()
	cmd := exec.CommandContext(limited, BinDir+"/on", s.Lab.Hosts()[0].Name(), "env", RoleEnv+"="+string(role), "bash", "-eu", file)
	cmd.Dir, cmd.Stdout, cmd.Stderr = WorkDir, log, log
	cmd.Env = append(os.Environ(), RoleEnv+"="+string(Teacher), "LESSON="+FilesDir, "LC_ALL=C.UTF-8")
	for name, value := range s.Lesson.Values {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err = cmd.Run()
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case errors.Is(limited.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("it was stopped after %v; end a server's line with &", scriptLimit)
	}
	return strings.ReplaceAll(tail(log), file, script.File), err
}

func tail(f *os.File) string {
	info, err := f.Stat()
	if err != nil {
		return ""
	}
	text, _ := io.ReadAll(io.NewSectionReader(f, max(0, info.Size()-outputLimit), outputLimit))
	return strings.TrimSpace(string(text))
}

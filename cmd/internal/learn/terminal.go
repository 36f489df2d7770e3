package learn

import (
	"crypto/sha256"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/userns"
)

// play runs the shell of a lesson. A command that needs a new lab ends the space and names the lesson to go on with. Every
// terminal of the old lab then enters the new one.
func play(id string) error {
	file, err := progressFile()
	if err != nil {
		return err
	}
	for previous := ""; ; {
		source, err := load(id, "", nil)
		if err != nil {
			return err
		}
		if os.Getenv(lessonEnv) != "" && userns.Inside() {
			return userns.End(source.ID())
		}
		space, err := userns.Open(fmt.Sprintf("learn/%.12x", sha256.Sum256([]byte(file+"\x00"+source.ID()))), "")
		if err != nil {
			return err
		}
		args := []string{enterName, file, source.ID()}
		if previous == source.ID() {
			args = append(args, "--again")
		}
		restore := saveTerminal()
		code, err := space.Run(userns.Command{Args: args})
		previous, id = source.ID(), space.Close()
		restore()
		switch {
		case err != nil:
			return err
		case id != "":
		case code == enterFailed:
			os.Exit(1) // the error is printed
		default:
			return nil
		}
	}
}

// saveTerminal returns a function that takes the terminal back from a shell that was killed.
func saveTerminal() (restore func()) {
	mode, err := unix.IoctlGetTermios(0, unix.TCGETS)
	if group, _ := unix.IoctlGetInt(0, unix.TIOCGPGRP); err != nil || group != unix.Getpgrp() {
		return func() {}
	}
	return func() {
		// A background job that does this is stopped, unless it blocks SIGTTOU. Ignoring it would pass on to the next shell.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var old unix.Sigset_t
		_ = unix.PthreadSigmask(unix.SIG_BLOCK, &unix.Sigset_t{Val: [16]uint64{1 << (unix.SIGTTOU - 1)}}, &old)
		defer unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
		_ = unix.IoctlSetPointerInt(0, unix.TIOCSPGRP, unix.Getpgrp()) // the terminal may have hung up
		_ = unix.IoctlSetTermios(0, unix.TCSETS, mode)
	}
}

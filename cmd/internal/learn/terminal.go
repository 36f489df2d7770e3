package learn

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/lab/userns"
)

// play runs the shell of a lesson. A command that needs a new lab ends the space and names the lesson to go on with. Every
// terminal of the old lab then enters the new one.
func play(id string, restart bool) error {
	if current := os.Getenv(lessonEnv); current != "" && userns.Inside() {
		return fmt.Errorf("this terminal is in the lesson %s already: `task` shows its step, and `exit` leaves it", current)
	}
	file, err := progressFile()
	if err != nil {
		return err
	}
	for previous := ""; ; {
		source, err := load(id, "", nil)
		if err != nil {
			return err
		}
		space, err := userns.Open(fmt.Sprintf("learn/%.12x", sha256.Sum256([]byte(file+"\x00"+source.ID()))), "")
		if err != nil {
			return err
		}
		args := []string{enterName, file, source.ID()}
		switch {
		case previous == source.ID():
			args = append(args, "--again")
		case previous == "" && restart:
			args = append(args, "--restart")
		}
		code, err := space.Run(userns.Command{Args: args})
		previous, id = source.ID(), space.Close()
		switch {
		case id != "":
		case err != nil:
			return err
		case code == enterFailed:
			os.Exit(1) // the error is printed
		case code == 128+int(unix.SIGKILL):
			return errors.New("the lesson's shell was killed: start the lesson again to go on")
		default:
			return nil
		}
	}
}

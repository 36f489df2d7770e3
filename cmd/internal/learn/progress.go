package learn

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/learn/lesson"
	"github.com/overlayd/overlayd/cmd/internal/learn/scene"
	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/internal/loop"
)

const progressFormat = 1

// progress is a student's file.
type progress struct {
	Format  int               `json:"format"`
	Seed    string            `json:"seed"`    // of the drawn values
	Lessons map[string]record `json:"lessons"` // by Source.ID
}

// record is the progress in one lesson.
type record struct {
	Step       int           `json:"step"` // the first that is not passed
	Steps      int           `json:"steps"`
	Finished   bool          `json:"finished"` // stays when the lesson is repeated
	Remembered lesson.Values `json:"remembered,omitempty"`
	Attempt    scene.Attempt `json:"attempt"` // the program of the last check
}

// progressFile follows the XDG Base Directory Specification.
func progressFile() (string, error) {
	dir := os.Getenv("XDG_STATE_HOME")
	if !filepath.IsAbs(dir) {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", fmt.Errorf("find a place for your progress: %w: set HOME or XDG_STATE_HOME", err)
		}
		dir = filepath.Join(home, ".local", "state")
	}
	return filepath.Abs(filepath.Join(dir, "overlayd", "learn", "progress.json"))
}

func readProgress(file string) (progress, error) {
	p := progress{Format: progressFormat}
	if err := readJSON(file, &p); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return p, fmt.Errorf("read your progress in %s: %w: repair the file, or remove it to start the course again", file, err)
	}
	if p.Format != progressFormat {
		return p, fmt.Errorf("%s has format %d, and this overlayctl knows %d: use the newer overlayctl", file, p.Format, progressFormat)
	}
	if p.Lessons == nil {
		p.Lessons = make(map[string]record)
	}
	return p, nil
}

// updateProgress changes the file, which lessons in other terminals may change too. A new file gets a random seed.
func updateProgress(file string, change func(*progress)) (progress, error) {
	failed := func(err error) error {
		return fmt.Errorf("save your progress: %w: set XDG_STATE_HOME to a directory in which you can write", err)
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return progress{}, failed(err)
	}
	unlock, err := lock(context.Background(), file+".lock")
	if err != nil {
		return progress{}, failed(err)
	}
	defer unlock()
	p, err := readProgress(file)
	if err != nil {
		return p, err
	}
	before, _ := json.MarshalIndent(p, "", "  ") // strings and numbers
	if p.Seed == "" {
		p.Seed = rand.Text()
	}
	change(&p)
	if text, _ := json.MarshalIndent(p, "", "  "); bytes.Equal(text, before) {
		return p, nil
	} else if err := durable.Write(file, durable.Bytes(append(text, '\n'))); err != nil {
		return p, failed(err)
	}
	return p, nil
}

// lock waits for an exclusive lock on a file, which it creates. It says so if that takes long: the holder may be a stopped job.
func lock(ctx context.Context, file string) (unlock func(), err error) {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	notice := time.AfterFunc(3*time.Second, func() { fmt.Fprintln(os.Stderr, "Waiting for another command of this lesson to finish ...") })
	defer notice.Stop()
	loop.Until(ctx, 20*time.Millisecond, func() bool {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		return !errors.Is(err, unix.EWOULDBLOCK)
	})
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", file, err)
	}
	return func() { f.Close() }, nil
}

func readJSON(file string, into any) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// writeJSON replaces a file of the session in one step.
func writeJSON(file string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return durable.WriteSoon(file, durable.Bytes(append(text, '\n')))
}

package revert

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"syscall"
)

// KernelLog is the device of the kernel log. Reading it needs CAP_SYSLOG if kernel.dmesg_restrict is set.
const KernelLog = "/dev/kmsg"

// forkMessage ends the record that add_vmfork_randomness logs for a new VM generation ID. The kernel has reseeded its
// random number generator by then, so keys made afterwards are fresh.
const forkMessage = ";random: crng reseeded due to virtual machine fork\n"

// maxRecord is larger than any record. A read with a smaller buffer fails.
const maxRecord = 8192

// WatchGeneration calls changed whenever the kernel log at path reports a new VM generation ID. It returns nil when ctx
// ends.
func WatchGeneration(ctx context.Context, path string, changed func()) error {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	defer context.AfterFunc(ctx, func() { f.Close() })()
	if _, err := f.Seek(0, io.SeekEnd); err != nil && !errors.Is(err, syscall.ESPIPE) && ctx.Err() == nil {
		return err
	}
	for record := make([]byte, maxRecord); ; {
		n, err := f.Read(record)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, syscall.EPIPE): // records were overwritten before they were read
		case err != nil:
			return err
		case bytes.Contains(record[:n], []byte(forkMessage)):
			changed()
		}
	}
}

package procfile

import (
	"strings"

	"golang.org/x/sys/unix"
)

// Read returns the text of a file, or "" if it cannot be read.
func Read(path string) string {
	f := File{Path: path}
	defer f.Close()
	return f.Read()
}

// File stays open between reads. It shows the network namespace of the thread whose Read has opened it.
type File struct {
	Path string

	fd   int
	open bool
}

// Read returns the current text, or "" if the file cannot be read. The file may come and go with a kernel module or a device.
func (f *File) Read() string {
	if f.open {
		text, ok := readAll(f.fd)
		if ok {
			return text
		}
		f.Close() // a new file may have the path
	}
	fd, err := unix.Open(f.Path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	f.fd, f.open = fd, true
	text, _ := readAll(fd)
	return text
}

// Close closes the file. A later Read opens it again.
func (f *File) Close() {
	if f.open {
		unix.Close(f.fd)
		f.open = false
	}
}

// readAll reads from offset 0, at which the kernel generates the text anew.
func readAll(fd int) (_ string, ok bool) {
	var text strings.Builder
	var chunk [4096]byte
	for {
		n, err := unix.Pread(fd, chunk[:], int64(text.Len()))
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return "", false
		}
		if n == 0 {
			return text.String(), true
		}
		text.Write(chunk[:n])
	}
}

package fix

import (
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/text/printable"
)

// Fix is what an operator has to do.
type Fix struct {
	Commands []string // for a root shell, in order
	Notes    []string // clauses about what the commands leave to the operator
}

// Host returns the root directory of this process.
func Host() fs.FS { return os.DirFS("/") }

// And returns both fixes, without repeated commands and notes.
func (f Fix) And(o Fix) Fix {
	return Fix{unique(f.Commands, o.Commands), unique(f.Notes, o.Notes)}
}

// String returns a sentence without a full stop. The commands are in one pair of backticks.
func (f Fix) String() string {
	parts := f.Notes
	if len(f.Commands) > 0 {
		parts = append([]string{"run `" + strings.Join(f.Commands, "; ") + "`"}, parts...)
	}
	return strings.Join(parts, "; ")
}

func unique[T comparable](lists ...[]T) (out []T) {
	for _, s := range slices.Concat(lists...) {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// command quotes each word for a shell.
func command(words ...string) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = printable.Shell(w)
	}
	return strings.Join(quoted, " ")
}

// read returns the text of a file, or "" if it is missing or unreadable. The path is absolute.
func read(root fs.FS, path string) string {
	text, _ := fs.ReadFile(root, strings.TrimPrefix(path, "/"))
	return string(text)
}

// glob returns the absolute paths that match an absolute pattern.
func glob(root fs.FS, pattern string) []string {
	paths, _ := fs.Glob(root, strings.TrimPrefix(pattern, "/")) // a bad pattern matches nothing
	for i := range paths {
		paths[i] = "/" + paths[i]
	}
	return paths
}

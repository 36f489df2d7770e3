package manual

import (
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// architecture returns the section of docs/architecture.md that has this title.
func architecture(t *testing.T, title string) string {
	t.Helper()
	text, err := os.ReadFile("../../../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, ok := strings.Cut(string(text), "\n## "+title+"\n")
	if !ok {
		t.Fatalf("docs/architecture.md has no section %q", title)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// The packages for import are exactly those that have an example with checked output.
func TestPackagesForImport(t *testing.T) {
	var listed, found []string
	for _, row := range regexp.MustCompile(`(?m)^\| \[(\S+)\]`).FindAllStringSubmatch(architecture(t, "Packages for import"), -1) {
		listed = append(listed, row[1])
	}
	module := os.DirFS("../../..")
	err := fs.WalkDir(module, ".", func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() && path != "." && (e.Name() == "internal" || e.Name() == "testdata" || e.Name()[0] == '.') {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := fs.ReadFile(module, path)
		if err != nil || !strings.Contains(string(source), "\nfunc Example") {
			return err
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, source, parser.ParseComments)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(doc.Examples(f), func(x *doc.Example) bool { return x.Output != "" }) {
			found = append(found, filepath.Dir(path))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(listed)
	slices.Sort(found)
	if found = slices.Compact(found); !slices.Equal(listed, found) {
		t.Errorf("docs/architecture.md lists %v for import, but the examples with checked output are in %v", listed, found)
	}
}

// Each question names one to three files, which exist.
func TestQuestionsNameFewFiles(t *testing.T) {
	questions := strings.Split(architecture(t, "Questions"), "\n### ")[1:]
	if len(questions) != 7 {
		t.Errorf("there are %d questions", len(questions))
	}
	for _, text := range questions {
		question, _, _ := strings.Cut(text, "\n")
		files := map[string]bool{}
		for _, path := range regexp.MustCompile("`([\\w/]+/\\w+\\.\\w+)`").FindAllStringSubmatch(text, -1) {
			files[path[1]] = true
			if _, err := os.Stat("../../../" + path[1]); err != nil {
				t.Errorf("%s %v", question, err)
			}
		}
		if len(files) < 1 || len(files) > 3 {
			t.Errorf("%s The answer names %d files", question, len(files))
		}
	}
}

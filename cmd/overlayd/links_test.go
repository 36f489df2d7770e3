package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	fencedCode = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	codeSpan   = regexp.MustCompile("``.+?``|`[^`\n]+`")
	// mdLink matches inline links and images, link definitions, and HTML attributes.
	mdLink = regexp.MustCompile(`(?m)(?:\]\(|^\[[^^\]]+\]: +|\b(?:src|srcset|href)=")([^)"\s]+)`)
	// docsPath matches a mention of a file in docs, except as the tail of another path or URL.
	docsPath   = regexp.MustCompile(`(?:^|[^\w/.-]|\.\./|\\n|overlayd/blob/\w+/)(docs/[\w./-]*\w(?:#[\w-]+)?)`)
	heading    = regexp.MustCompile(`(?m)^#+ (.*)$`)
	htmlAnchor = regexp.MustCompile(`<a (?:id|name)="([^"]+)"`)
	noSlug     = regexp.MustCompile(`\]\(.*?\)|[^\p{L}\p{N} _-]`)
)

// anchors returns the link targets in a page, named as GitHub names them.
func anchors(text string) []string {
	var out []string
	text = fencedCode.ReplaceAllString(text, "")
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		slug := strings.ReplaceAll(noSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")
		name := slug
		for n := 1; slices.Contains(out, name); n++ {
			name = fmt.Sprint(slug, "-", n)
		}
		out = append(out, name)
	}
	for _, m := range htmlAnchor.FindAllStringSubmatch(text, -1) {
		out = append(out, m[1])
	}
	return out
}

// targets returns what a file refers to, relative to the root: the links of Markdown, and the paths in docs of any text.
func targets(name, text string) (out []string) {
	for line := range strings.Lines(text) {
		if strings.Contains(line, "docs/") { // much faster than the pattern
			for _, m := range docsPath.FindAllStringSubmatch(line, -1) {
				out = append(out, m[1])
			}
		}
	}
	if path.Ext(name) == ".md" {
		for _, m := range mdLink.FindAllStringSubmatch(codeSpan.ReplaceAllString(fencedCode.ReplaceAllString(text, ""), ""), -1) {
			if strings.HasPrefix(m[1], "#") {
				out = append(out, name+m[1])
			} else if !strings.Contains(m[1], ":") {
				out = append(out, path.Join(path.Dir(name), m[1]))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// deadLinks returns "FILE: TARGET" for each reference to a missing file or anchor.
func deadLinks(t *testing.T, tree fs.FS) (dead []string) {
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", ".idea", "bin", "dist", "vendor"}, name):
			return fs.SkipDir
		case !d.Type().IsRegular(), name == "cmd/overlayd/links_test.go", name == ".ci/layout/layout_test.go": // these have made-up paths
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		if err != nil || bytes.IndexByte(text, 0) >= 0 {
			return err
		}
		for _, target := range targets(name, string(text)) {
			file, anchor, _ := strings.Cut(target, "#")
			page, _ := fs.ReadFile(tree, file) // a directory has no anchors
			if _, err := fs.Stat(tree, file); err != nil || anchor != "" && !slices.Contains(anchors(string(page)), anchor) {
				dead = append(dead, name+": "+target)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return dead
}

//test:norace
func TestDocsLinks(t *testing.T) {
	for _, link := range deadLinks(t, os.DirFS(root)) {
		t.Errorf("%s does not exist", link)
	}
}

func TestDeadLinksAreFound(t *testing.T) {
	got := deadLinks(t, fstest.MapFS{
		"docs/a.md":   {Data: []byte("# A `b`\n# A b\n<a id=\"old\"></a>\n```\n# comment\n```\n[x](#a-b-1) [x](#old) [x](#comment) `f[i](x)`")},
		"lesson/b.md": {Data: []byte("![x](1.svg \"title\") <img src=\"2.svg\">\n[x]: 3.md\n[x](../docs/a.md#a-b) [x](https://example.com/docs/x)")},
		"main.go":     {Data: []byte("// See docs/a.md, docs/a.md#gone and docs/b.md.")},
	})
	want := []string{
		"docs/a.md: docs/a.md#comment", "lesson/b.md: lesson/1.svg", "lesson/b.md: lesson/2.svg", "lesson/b.md: lesson/3.md",
		"main.go: docs/a.md#gone", "main.go: docs/b.md",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%q, want\n%q", got, want)
	}
}

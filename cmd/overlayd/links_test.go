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

// targetExists reports whether the tree has the file of a target, and its anchor if it names one.
func targetExists(tree fs.FS, target string) bool {
	file, anchor, _ := strings.Cut(target, "#")
	if _, err := fs.Stat(tree, file); err != nil {
		return false
	}
	if anchor == "" {
		return true
	}
	page, _ := fs.ReadFile(tree, file) // a directory has no anchors
	return slices.Contains(anchors(string(page)), anchor)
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
			if !targetExists(tree, target) {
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

// releasedLinks are the pages and anchors that released versions name in their messages, help texts, manifests and explanations of log
// messages. Those copies cannot change, so never remove an entry.
var releasedLinks = []string{
	"docs/cluster.md#two-leaders",
	"docs/deploy/kubernetes.yaml",
	"docs/firewalls.md#the-chain-overlayd-forward",
	"docs/host.md#firewalls-on-the-host",
	"docs/kubernetes.md",
	"docs/labs.md#without-root", // the messages name the page, and promise the content of this section
	"docs/mtu.md#what-remains",
	"docs/operations.md#restarts",
	"docs/operations.md#the-watchdog",
	"docs/performance.md",
	"docs/policy.md",
	"docs/services.md#which-replicas-get-connections",
	"docs/troubleshooting.md#loss-and-dead-paths",
}

func TestDocsReleasedLinks(t *testing.T) {
	for _, link := range releasedLinks {
		if !targetExists(os.DirFS(root), link) {
			t.Errorf("a released version refers to %s, which does not exist", link)
		}
	}
}

// TestDocsIndex requires that each page is in the manual's index, and each decision record in the index of those.
func TestDocsIndex(t *testing.T) {
	for _, page := range documents(t) {
		if !strings.HasPrefix(page, "docs/") || path.Base(page) == "README.md" {
			continue
		}
		index := "docs/README.md"
		if path.Dir(page) == "docs/adr" {
			index = "docs/adr/README.md"
		}
		if !slices.Contains(targets(index, readDoc(t, index)), page) {
			t.Errorf("%s has no link to %s", index, page)
		}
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

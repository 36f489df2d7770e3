package cniconf

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// maxConflist bounds the size of a conflist, in bytes.
const maxConflist = 1 << 20

// List is the CNI configuration file of a network. Operators edit it, so `cni install` changes only what it has to.
type List struct {
	File     string
	keys     map[string]any // empty for a new file
	plugins  []map[string]any
	mode     fs.FileMode
	before   []byte // the file as write would encode it; nil if it has to be written
	Warnings []string
}

// Read reads a file, which need not exist.
func Read(file string) (*List, error) {
	c := &List{File: file, keys: map[string]any{}, mode: 0o644}
	fi, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return c, nil
	case err != nil:
		return nil, err
	case !fi.Mode().IsRegular() || fi.Size() > maxConflist:
		return nil, c.damaged(errors.New("it is not a regular file of at most 1 MiB"))
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	c.mode = fi.Mode().Perm()
	if err := c.parse(b); err != nil {
		return nil, c.damaged(err)
	}
	return c, nil
}

func (c *List) damaged(why error) error {
	return fmt.Errorf("cannot update %s: %w: correct the file, or remove it to get a new one", c.File, why)
}

func (c *List) parse(b []byte) error {
	if bytes.HasPrefix(b, []byte("\xff\xfe")) || bytes.HasPrefix(b, []byte("\xfe\xff")) {
		return errors.New("it is UTF-16, and runtimes read only UTF-8")
	}
	b, bom := bytes.CutPrefix(b, []byte("\ufeff")) // runtimes fail on it, so the file is written without
	if len(bytes.TrimSpace(b)) == 0 {
		return nil
	}
	if e, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(b, new(json.RawMessage))); ok {
		return fmt.Errorf("line %d is not JSON (%w)", 1+bytes.Count(b[:max(0, e.Offset-1)], []byte("\n")), e)
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber() // large numbers stay as they are
	if d.Decode(&c.keys) != nil || c.keys == nil {
		return errors.New("it is not a JSON object")
	}
	list, isList := c.keys["plugins"].([]any)
	if !isList && len(c.keys) > 0 {
		return errors.New(`it has no list "plugins"`)
	}
	for i, p := range list {
		plugin, ok := p.(map[string]any)
		if !ok {
			return fmt.Errorf(`entry %d of "plugins" is not an object`, i+1)
		}
		c.plugins = append(c.plugins, plugin)
	}
	var err error
	if !bom {
		c.before, err = c.encode()
	}
	return err
}

// Name sets the network name unless the file already has one.
func (c *List) Name(name string) { setDefault(c.keys, "name", name) }

// plugin returns the first plugin of a type, or nil.
func (c *List) plugin(kind string) map[string]any {
	if i := slices.IndexFunc(c.plugins, isPlugin(kind)); i >= 0 {
		return c.plugins[i]
	}
	return nil
}

func isPlugin(kind string) func(map[string]any) bool {
	return func(p map[string]any) bool { return p["type"] == kind }
}

// replace swaps the plugin from for the plugin to, when a network changes between routed and plain. It fails if from
// has keys that `cni install` did not write.
func (c *List) replace(from, to string, generated ...string) error {
	old := c.plugin(from)
	if old == nil || c.plugin(to) != nil {
		return nil
	}
	edits := slices.DeleteFunc(slices.Sorted(maps.Keys(old)), func(k string) bool { return k == "type" || slices.Contains(generated, k) })
	if len(edits) > 0 {
		return fmt.Errorf("%s has your settings %s for plugin %s, which would be replaced by %s: remove them first, or the file",
			c.File, strings.Join(edits, ", "), from, to)
	}
	clear(old)
	old["type"] = to
	delete(c.keys, "cniVersion") // the two know different versions
	delete(c.keys, "cniVersions")
	return nil
}

// own returns the plugin of a type, which it adds at the head of the chain if there is none, and whether it has no settings yet.
func (c *List) own(kind string) (plugin map[string]any, fresh bool) {
	plugin = c.plugin(kind)
	if plugin == nil {
		plugin = map[string]any{"type": kind}
		c.plugins = slices.Insert(c.plugins, 0, plugin)
	}
	return plugin, len(plugin) == 1
}

// set gives a key the value that it needs, and warns if it had another. nil removes the key.
func (c *List) set(object map[string]any, key string, value any) {
	if old, had := object[key]; had && asJSON(old) != asJSON(value) {
		change := "replaced by " + asJSON(value)
		if value == nil {
			change = "removed"
		}
		c.Warnings = append(c.Warnings, fmt.Sprintf("%q: %s was %s", key, asJSON(old), change))
	}
	object[key] = value
	if value == nil {
		delete(object, key)
	}
}

func asJSON(value any) string {
	b, _ := json.Marshal(value) // the value contains only JSON types
	return string(b)
}

// setDefault gives a key a value unless it has one other than null and "".
func setDefault(object map[string]any, key string, value any) {
	if old := object[key]; old == nil || old == "" {
		object[key] = value
	}
}

func (c *List) encode() ([]byte, error) {
	c.keys["plugins"] = c.plugins
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	err := e.Encode(c.keys)
	return b.Bytes(), err
}

// Write saves the file unless its content is semantically unchanged. It renames a temporary file into place, because
// containerd watches for renames but not for new files.
func (c *List) Write() error {
	b, err := c.encode()
	if err != nil || bytes.Equal(b, c.before) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(c.File), 0o755); err != nil {
		return err
	}
	fresh := filepath.Join(filepath.Dir(c.File), "."+filepath.Base(c.File)+".tmp")
	if err := os.WriteFile(fresh, b, c.mode); err != nil {
		return err
	}
	return os.Rename(fresh, c.File)
}

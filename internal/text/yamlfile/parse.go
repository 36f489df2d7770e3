package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sort"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	encodings "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
	"gopkg.in/yaml.v3"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// MaxSize limits a file, in bytes. It is enough for some hundred thousand static endpoints.
const MaxSize = 32 << 20

// MaxValues limits the keys and values of a file. The parser needs about 200 bytes for each, and two bytes of text can be one.
const MaxValues = 4_000_000

var (
	errTooLarge      = fmt.Errorf("it is larger than %d MiB; is it the right file?", MaxSize>>20)
	errTooManyValues = fmt.Errorf("it has more than %d keys and values, which is the limit; is it the right file?", MaxValues)
)

// checkSize applies the limits before the parser runs. It estimates the values by the punctuation that introduces them.
func checkSize(data []byte) error {
	if len(data) > MaxSize {
		return errTooLarge
	}
	if len(data) < MaxValues {
		return nil
	}
	values := 0
	for line := range bytes.Lines(asUTF8(data)) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		values++
		for _, mark := range []string{",", "[", "{", ": ", "- "} {
			values += bytes.Count(line, []byte(mark))
		}
	}
	if values > MaxValues {
		return errTooManyValues
	}
	return nil
}

// asUTF8 removes a byte order mark, and converts from the encoding that it names.
func asUTF8(data []byte) []byte {
	text, _, err := transform.Bytes(encodings.BOMOverride(transform.Nop), data)
	if err != nil {
		return data
	}
	return text
}

// Read reads a file of at most MaxSize bytes.
func Read(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxSize+1))
	if err == nil && len(data) > MaxSize {
		return nil, errTooLarge
	}
	return data, err
}

// parse returns the only document that is not empty, or nil if there is none.
func parse(data []byte) (*yaml.Node, *Error) {
	var root *yaml.Node
	for dec := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var doc yaml.Node
		switch err := dec.Decode(&doc); {
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil:
			return nil, syntaxError(data, err)
		case isNull(doc.Content[0]):
		case root != nil:
			return nil, &Error{
				Line: doc.Line,
				Err:  errors.New("a second YAML document begins here: overlayd reads one; take out the line ---"),
			}
		default:
			root = doc.Content[0]
		}
	}
}

// maxSearched is the size up to which a file is parsed again to find the line of an error.
const maxSearched = 1 << 20

var parserLine = lazyregexp.MustCompile(`^line (\d+): (.*)$`)

// syntaxError converts an error of the YAML parser.
func syntaxError(data []byte, err error) *Error {
	line, what := splitError(err)
	lines := bytes.SplitAfter(data, []byte("\n"))
	// For these errors the parser names the line before the enclosing list or mapping. The fault is on the first line at which the
	// beginning of the file has the same error.
	if strings.HasPrefix(what, "did not find expected ") && len(data) <= maxSearched {
		line = 1 + sort.Search(len(lines)-1, func(last int) bool {
			err := yaml.Unmarshal(bytes.Join(lines[:last+1], nil), new(yaml.Node))
			if err == nil || last < line-1 {
				return false
			}
			at, same := splitError(err)
			return same == what && (at == line || line == 0)
		})
	}
	switch tabs := line > 0 && line <= len(lines) && bytes.Contains(lines[line-1], []byte("\t")); {
	case strings.Contains(what, "tab character"), tabs && strings.Contains(what, "cannot start any token"):
		what += "; indent with spaces, not with tabs"
	case strings.Contains(what, "cannot start any token"):
		what += "; put a text that begins with a symbol in quotes"
	case strings.Contains(what, "mapping values"), strings.Contains(what, "expected key"), strings.Contains(what, "expected ','"):
		what += "; check the indentation and brackets, and put a text with punctuation in quotes"
	}
	return &Error{Line: line, Err: errors.New("not valid YAML: " + strings.ReplaceAll(what, "\n", "; "))}
}

func splitError(err error) (line int, what string) {
	what = strings.TrimPrefix(err.Error(), "yaml: ")
	if m := parserLine.FindStringSubmatch(what); m != nil {
		line, _ = strconv.Atoi(m[1]) // the parser has printed an int
		what = m[2]
	}
	return line, what
}

// hardSpace finds a no-break space where YAML needs a space: in the indentation, or after a colon or a dash.
var hardSpace = lazyregexp.MustCompile(`^[\s-]*([\w"']+:)?[\x{A0}\x{2007}\x{202F}\x{3000}]`)

// damage looks for what an editor, a web page or a terminal has done to a file that does not decode. The parser reports such damage
// without a line, or at a later one. It returns nil if it finds nothing.
func damage(data []byte) *Error {
	number := 0
	for line := range bytes.Lines(asUTF8(data)) {
		number++
		what := ""
		control := bytes.IndexFunc(line, func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n\u0085", r) })
		switch {
		case !utf8.Valid(line) || bytes.IndexByte(line, 0) >= 0:
			what = "this line is not UTF-8 text: save the file as UTF-8"
		case control >= 0:
			r, _ := utf8.DecodeRune(line[control:])
			what = fmt.Sprintf("this line has the control character %U: remove it", r)
		case bytes.HasPrefix(bytes.TrimSpace(line), []byte("```")):
			what = "this line is a Markdown fence: take it out"
		case hardSpace.Match(line):
			what = "this line has a no-break space: replace it by a normal one"
		default:
			continue
		}
		return &Error{Line: number, Err: errors.New(what)}
	}
	return nil
}

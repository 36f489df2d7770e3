package lesson

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

const drawFile = "draw.yaml"

// draw is an entry of draw.yaml: a range of numbers, or a list.
type draw struct {
	From  int32    `yaml:"from"`
	To    int32    `yaml:"to"`
	Step  int32    `yaml:"step"`
	Among []string `yaml:"among"`
}

var (
	valueName = lazyregexp.MustCompile(`^[A-Z][A-Z0-9_]*$`)
	// A value is pasted into YAML and shell scripts, so it has no characters that mean anything there.
	plainValue = lazyregexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9_.:/-]*[A-Za-z0-9])?$`)
	reference  = lazyregexp.MustCompile(`\$\(\((?:[^()\n]|\([^()\n]*\))*\)\)|\$\{[A-Z][A-Z0-9_]*\}|\$[A-Z][A-Za-z0-9_]*`)
)

// Values are drawn or remembered values by name.
type Values map[string]string

// Pick returns a number below n that depends only on the words.
func Pick(n int64, words ...string) int64 {
	sum := sha256.Sum256([]byte(strings.Join(words, "\x00")))
	return int64(binary.BigEndian.Uint64(sum[:]) % uint64(n))
}

// String says what can be drawn.
func (d draw) String() string {
	switch {
	case len(d.Among) > 0:
		return "one of " + strings.Join(d.Among, ", ")
	case d.Step > 1:
		return fmt.Sprintf("from %d to %d, in steps of %d", d.From, d.To, d.Step)
	}
	return fmt.Sprintf("from %d to %d", d.From, d.To)
}

// readDraws reads draw.yaml, which is optional.
func (s Source) readDraws() (draws map[string]draw, at position, err error) {
	text, err := s.read(drawFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, at, nil
	}
	if err == nil {
		at, err = s.decode(drawFile, text, &draws)
	}
	return draws, at, err
}

// drawValues draws each value by itself, so that a new entry in the file changes no other.
func (s Source) drawValues(seed string) (Values, error) {
	values := make(Values)
	draws, at, err := s.readDraws()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(draws)) {
		d := draws[name]
		step := int64(cmp.Or(d.Step, 1))
		odd := slices.IndexFunc(d.Among, func(v string) bool { return !plainValue.MatchString(v) })
		switch {
		case badName(name) != nil:
			return nil, at.fault(name, "%w", badName(name))
		case odd >= 0:
			return nil, at.fault(fmt.Sprintf("%s.among[%d]", name, odd), "use letters and digits, with _ . : / - between them")
		case len(d.Among) > 0 && (d.From != 0 || d.To != 0 || d.Step != 0):
			return nil, at.fault(name, "it has a list and a range: keep among, or from and to")
		case len(d.Among) > 0:
			values[name] = d.Among[Pick(int64(len(d.Among)), seed, s.Name, name)]
		case !at.has(name+".to") || d.From > d.To || step < 0:
			return nil, at.fault(name, "give a rising range such as {from: 1300, to: 1440}, or a list such as {among: [h1, h2]}")
		default:
			count := (int64(d.To)-int64(d.From))/step + 1
			values[name] = strconv.FormatInt(int64(d.From)+step*Pick(count, seed, s.Name, name), 10)
		}
	}
	return values, nil
}

func badName(name string) error {
	switch {
	case !valueName.MatchString(name):
		return errors.New("name a value in capital letters, such as HOP")
	case slices.Contains([]string{"PATH", "HOME", "IFS", "LESSON", "UID", "PWD", "RANDOM", "ENV", "LANG"}, name):
		return errors.New("scripts need a variable of this name: choose another")
	}
	return nil
}

// Expand replaces $NAME, ${NAME} and $((NAME - 50)). It leaves unknown names for the shell.
func (v Values) Expand(text string) string {
	return reference.ReplaceAllStringFunc(text, func(ref string) string {
		if sum, ok := strings.CutPrefix(ref, "$("); ok {
			if tree, err := parser.ParseExpr(strings.ReplaceAll(strings.TrimSuffix(sum, ")"), "$", "")); err == nil {
				if n, ok := v.calculate(tree); ok && strings.ContainsAny(sum, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") {
					return strconv.FormatInt(n, 10)
				}
			}
			return ref
		}
		return cmp.Or(v[strings.Trim(ref, "${}")], ref)
	})
}

// calculate evaluates + - * / % on numbers and values.
func (v Values) calculate(e ast.Expr) (int64, bool) {
	switch e := e.(type) {
	case *ast.ParenExpr:
		return v.calculate(e.X)
	case *ast.Ident:
		n, err := strconv.ParseInt(v[e.Name], 10, 64)
		return n, err == nil
	case *ast.BasicLit:
		n, err := strconv.ParseInt(e.Value, 10, 64)
		return n, err == nil
	case *ast.BinaryExpr:
		x, okX := v.calculate(e.X)
		y, okY := v.calculate(e.Y)
		switch {
		case !okX || !okY:
		case e.Op == token.ADD:
			return x + y, true
		case e.Op == token.SUB:
			return x - y, true
		case e.Op == token.MUL:
			return x * y, true
		case e.Op == token.QUO && y != 0:
			return x / y, true
		case e.Op == token.REM && y != 0:
			return x % y, true
		}
	}
	return 0, false
}

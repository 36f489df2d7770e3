package exam

import (
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/controlplane/durable"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Results are the grades of a class, in the files NAME.csv and NAME.json.
type Results struct {
	name      string
	Ticket    string   `json:"ticket"`
	Faults    int      `json:"faults"`
	MaxPoints int      `json:"max_points"`
	Students  []Result `json:"students"`
}

// CreateResults reserves the two files, and never replaces earlier ones.
func (e Exam) CreateResults(name string) (*Results, error) {
	for i, file := range []string{name + ".csv", name + ".json"} {
		f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err == nil {
			f.Close()
			continue
		}
		if i > 0 {
			os.Remove(name + ".csv")
		}
		if errors.Is(err, fs.ErrExist) {
			return nil, fmt.Errorf("%s exists already: move it away, or give another name with --results", file)
		}
		return nil, fmt.Errorf("create the results: %w: give another place with --results", err)
	}
	return &Results{name: name, Ticket: e.Ticket, Faults: e.Faults, MaxPoints: diagnosisPoints + MaxRepair}, nil
}

// Add saves one more grade, so that an interrupted run keeps what it has done.
func (r *Results) Add(result Result) error {
	r.Students = append(r.Students, result)
	text, _ := json.MarshalIndent(r, "", "  ") // strings and numbers
	err := cmp.Or(durable.Write(r.name+".json", durable.Bytes(append(text, '\n'))), durable.Write(r.name+".csv", r.writeCSV))
	if err != nil {
		return fmt.Errorf("save the results: %w", err)
	}
	return nil
}

// Close removes the files if they have no grade.
func (r *Results) Close() {
	if len(r.Students) == 0 {
		os.Remove(r.name + ".csv")
		os.Remove(r.name + ".json")
	}
}

func (r *Results) writeCSV(w io.Writer) error {
	var rows [][]string
	for _, s := range r.Students {
		var titles, row []string
		add := func(title, text string) { titles, row = append(titles, title), append(row, cell(text)) }
		grade := func(title string, value any) {
			if !s.Graded { // an empty cell is not mistaken for 0 points
				value = ""
			}
			add(title, fmt.Sprint(value))
		}
		add("name", s.Name)
		grade("points", s.Points)
		grade("diagnosis points", s.DiagnosisPoints)
		grade("repair points", s.RepairPoints)
		add("notes", strings.Join(s.Notes, "; "))
		add("faults", strings.Join(s.Faults, " "))
		add("named", strings.Join(s.Named, " "))
		add("status", s.Status)
		for _, o := range s.Checks {
			switch {
			case o.Rule && o.OK:
				grade(o.Name+" rule", "passed")
			case o.Rule:
				grade(o.Name+" rule", "not passed")
			default:
				grade(o.Name+" points", o.Points)
			}
			add(o.Name+" expected", o.Expected)
			add(o.Name+" saw", o.Saw)
		}
		add("output", s.Output)
		if rows == nil {
			rows = append(rows, titles)
		}
		rows = append(rows, row)
	}
	if _, err := io.WriteString(w, "\ufeff"); err != nil { // without it, Excel does not read UTF-8
		return err
	}
	out := csv.NewWriter(w)
	out.UseCRLF = true
	return out.WriteAll(rows)
}

var (
	// Where the comma is the decimal sign, a spreadsheet begins a new cell after each semicolon.
	formula = lazyregexp.MustCompile(`(^|;)([\s\pZ"]*[-=+@＝＋－＠])`)
	numeric = lazyregexp.MustCompile(`^\d[-\d .,:/%eE+]*$`)
)

// cell returns one line that a spreadsheet shows as it is. An apostrophe marks what would become a formula, a date or another number.
func cell(text string) string {
	text = formula.ReplaceAllString(printable.Line(text), "$1'$2")
	if n, err := strconv.Atoi(text); numeric.MatchString(text) && (err != nil || strconv.Itoa(n) != text || len(text) > 11) {
		return "'" + text
	}
	return text
}

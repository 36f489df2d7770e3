package report

import (
	"bytes"
	"regexp"
	"strings"
	"testing"
)

// rateRound is the outcome of one search.
type rateRound struct {
	rate  float64
	limit RateLimit
}

// rateReport has the same rounds at two frame sizes.
func rateReport(rounds map[string][]rateRound) *Report {
	r := &Report{Schema: Schema, Overview: &Overview{Subject: "overlayd"}}
	metrics := []Metric{{Name: LosslessMetric, Compared: true, Better: More}, {Name: PeakMetric}, {Name: FrameMetric}}
	for _, note := range limitNotes() {
		metrics = append(metrics, Metric{Name: note.limit.Metric()})
	}
	r.Workloads = []Workload{{Name: "rate-64", Metrics: metrics}, {Name: "rate-512", Metrics: metrics}}
	for _, name := range []string{"underlay", "kernel", "overlayd"} {
		r.Contenders = append(r.Contenders, Contender{Name: name, Baseline: "kernel"})
		for i, round := range rounds[name] {
			flags := make([]float64, len(limitNotes()))
			for j, note := range limitNotes() {
				if note.limit == round.limit {
					flags[j] = 1
				}
			}
			r.Add(name, "rate-64", i+1, append([]float64{round.rate, 900, 64}, flags...))
			r.Add(name, "rate-512", i+1, append([]float64{round.rate, 900, 512}, flags...))
		}
	}
	r.Summarise()
	return r
}

func TestRateLimitOfTheRounds(t *testing.T) {
	for rounds, want := range map[string]RateLimit{
		"path": PathLimit, "offer": OfferLimit, "path path sender": PathLimit, "path sender": SenderLimit,
		"path path sender receiver receiver": ReceiverLimit,
	} {
		var all []rateRound
		for limit := range strings.FieldsSeq(rounds) {
			all = append(all, rateRound{1, RateLimit(limit)})
		}
		r := rateReport(map[string][]rateRound{"kernel": all})
		if got := r.Result("kernel", "rate-64", LosslessMetric).Limit; got != want {
			t.Errorf("%s: got %q, want %q", rounds, got, want)
		}
	}
}

func TestRateSection(t *testing.T) {
	r := rateReport(map[string][]rateRound{
		"underlay": {{800, SenderLimit}, {400, SenderLimit}, {600, SenderLimit}},
		"kernel":   {{0, PathLimit}, {100, PathLimit}, {100, PathLimit}},
		"overlayd": {{400, PathLimit}, {200, PathLimit}, {300, PathLimit}},
	})
	var saved, text, page bytes.Buffer
	if err := r.Encode(&saved); err != nil || !strings.Contains(saved.String(), `"limit": "sender"`) {
		t.Fatalf("%v: %s", err, &saved)
	}
	r, err := Decode(&saved)
	if err != nil {
		t.Fatal(err)
	}
	if r.Print(&text) != nil || r.HTML(&page, nil) != nil {
		t.Fatal("the report does not print")
	}
	for _, want := range []string{
		`underlay +64 +600 +- +- +900 +sender\n`, `kernel +64 +100 +- +underlay +900 +path\n`,
		`overlayd +512 +300 +0.50\D+0.50\D+0.50\D* +underlay +900 +path\n`, `\nsender: The generator`, `lost frames at every rate`,
	} {
		if !regexp.MustCompile(want).Match(text.Bytes()) {
			t.Errorf("want %q in:\n%s", want, &text)
		}
	}
	if strings.Contains(text.String(), "receiver:") {
		t.Errorf("the text explains a limit that no row has:\n%s", &text)
	}
	if strings.Contains(text.String(), " kernel\n") {
		t.Errorf("the text has a summary without columns:\n%s", &text)
	}
	for _, want := range []string{"sender: The generator", `aria-label="Packet rate without loss`} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestRateWithoutUnderlay(t *testing.T) {
	r := rateReport(map[string][]rateRound{"kernel": {{100, PathLimit}}, "overlayd": {{150, PathLimit}}})
	if got := strings.Join(r.rateSection().Rows[2], "|"); got != "overlayd|64|150|1.50|kernel|900|path" {
		t.Error(got)
	}
}

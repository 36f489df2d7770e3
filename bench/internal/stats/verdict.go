package stats

// Verdict is what an interval says about a subject, compared with its baseline.
type Verdict string

// The verdicts.
const (
	Better  Verdict = "better"
	Worse   Verdict = "worse"
	Same    Verdict = "same"    // neither side exceeds the other by more than the margin
	Unknown Verdict = "unknown" // the interval allows both no difference and one beyond the margin
)

// Inverse returns the ratio of the baseline to the subject.
func (i Interval) Inverse() Interval { return Interval{1 / i.Value, 1 / i.High, 1 / i.Low} }

// Judge returns the verdict on a ratio of which more is better. The margin is a share, such as 0.05.
func Judge(ratio Interval, margin float64) Verdict {
	switch {
	case !ratio.Bounded():
		return Unknown
	case ratio.Low >= 1/(1+margin) && ratio.High <= 1+margin:
		return Same
	case ratio.Low > 1:
		return Better
	case ratio.High < 1:
		return Worse
	}
	return Unknown
}

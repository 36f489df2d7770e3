package api

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// Values of Finding.weight, most severe first.
const (
	WeightLoss   = "loss"   // packets, connections or changes are lost now
	WeightRisk   = "risk"   // a loss is possible
	WeightNotice = "notice" // overlayd works around the problem
)

// Doctor is implemented by a Node that can diagnose problems.
type Doctor interface {
	Diagnose(context.Context, *overlaydv1.DiagnoseRequest) (*overlaydv1.DiagnoseResponse, error)
}

// SortFindings sorts findings stably, most severe first.
func SortFindings(findings []*overlaydv1.Finding) {
	weights := []string{WeightLoss, WeightRisk, WeightNotice}
	slices.SortStableFunc(findings, func(a, b *overlaydv1.Finding) int {
		return cmp.Compare(slices.Index(weights, a.Weight), slices.Index(weights, b.Weight))
	})
}

// FindingsOf returns a finding for each problem of a health tracker, in the same order.
func FindingsOf(problems []health.Problem) []*overlaydv1.Finding {
	var out []*overlaydv1.Finding
	for _, p := range problems {
		f := &overlaydv1.Finding{Weight: WeightRisk, Check: p.Name, Problem: p.Text, Effect: p.Effect, Remedy: p.Remedy}
		if p.Loss {
			f.Weight = WeightLoss
		}
		out = append(out, f)
	}
	return out
}

// FindingLine formats a finding on one line: problem, effect and fix.
func FindingLine(f *overlaydv1.Finding) string {
	line := f.GetProblem()
	if f.GetEffect() != "" {
		line += "; " + f.GetEffect()
	}
	if f.GetRemedy() != "" {
		line += ": " + f.GetRemedy()
	}
	return strings.ReplaceAll(line, "\n", "; ")
}

// FindingLines applies FindingLine to each finding.
func FindingLines(findings []*overlaydv1.Finding) []string {
	var out []string
	for _, f := range findings {
		out = append(out, FindingLine(f))
	}
	return out
}

// doctorService implements overlayd.v1.DoctorService.
type doctorService struct{ Doctor }

// snapshotter is a Doctor that also hands out its facts.
type snapshotter interface {
	Snapshot(context.Context) ([]byte, error)
}

func (d doctorService) GetSnapshot(ctx context.Context, _ *overlaydv1.GetSnapshotRequest) (*overlaydv1.GetSnapshotResponse, error) {
	s, ok := d.Doctor.(snapshotter)
	if !ok {
		return nil, connect.NewError(connect.CodeUnimplemented, errors.New("this daemon takes no snapshots"))
	}
	data, err := s.Snapshot(ctx)
	return &overlaydv1.GetSnapshotResponse{Snapshot: data}, err
}

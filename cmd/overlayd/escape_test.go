package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/cmd/overlayd/config"
)

func TestErrorIsEscaped(t *testing.T) {
	var out bytes.Buffer
	sys := system{facts: func() (config.Facts, error) { return config.Facts{}, nil }}
	if code := run(t.Context(), []string{"--check", "--config", "/a\x1b[2J\u202e"}, &out, &out, sys); code != exitConfig || !strings.Contains(out.String(), `/a\x1b[2J\u202e`) {
		t.Errorf("exit code %d, %q", code, &out)
	}
}

package consensus

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// quietFor is how long repeats of a hashicorp/raft message are suppressed. The library logs several times per second
// while a server is down.
const quietFor = 30 * time.Second

// newLogger adapts log for hashicorp/raft. It lowers every message by one level, because the library's info messages
// are useful only for debugging.
func newLogger(log *slog.Logger, id string) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: hclog.Off})
	l.RegisterSink(&sink{log: log.With("raft", id), last: map[string]*lastLogged{}})
	return l
}

// sink forwards hashicorp/raft's messages to slog.
type sink struct {
	log *slog.Logger

	mu   sync.Mutex
	last map[string]*lastLogged // by message; these are constants in the library, so there are few
}

type lastLogged struct {
	at         time.Time
	suppressed int // repeats suppressed since then
}

// Accept implements hclog.SinkAdapter.
func (s *sink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	l := slog.LevelDebug
	switch level {
	case hclog.Warn:
		l = slog.LevelInfo
	case hclog.Error:
		l = slog.LevelWarn
	}
	ctx := context.Background()
	if !s.log.Enabled(ctx, l) {
		return
	}
	if l > slog.LevelDebug {
		suppressed, say := s.due(msg)
		if !say {
			return
		}
		if suppressed > 0 {
			args = append(args, "unsaid", suppressed)
		}
	}
	for i, a := range args {
		// Lazily formatted values of hclog are slices that start with a format; slog would print them as they are.
		if f, ok := a.(hclog.Format); ok {
			args[i] = lazy(f)
		}
	}
	s.log.Log(ctx, l, msg, args...)
}

// due reports whether to log a message now, and how many repeats were suppressed.
func (s *sink) due(msg string) (suppressed int, say bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	e := s.last[msg]
	if e == nil {
		s.last[msg] = &lastLogged{at: now}
		return 0, true
	}
	if now.Sub(e.at) < quietFor {
		e.suppressed++
		return 0, false
	}
	suppressed = e.suppressed
	*e = lastLogged{at: now}
	return suppressed, true
}

// lazy formats a value of hclog when it is printed.
type lazy hclog.Format

func (l lazy) LogValue() slog.Value {
	if len(l) == 0 {
		return slog.StringValue("")
	}
	f, _ := l[0].(string)
	return slog.StringValue(fmt.Sprintf(f, l[1:]...))
}

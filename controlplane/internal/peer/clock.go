package peer

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync"
	"time"
)

const (
	// minSkew is the smallest clock skew that is reported.
	minSkew = 30 * time.Second
	// skewLasts is how long a comparison is valid.
	skewLasts = 10 * time.Minute
	// maxTrip is the longest request whose answer is used for a comparison.
	maxTrip = 5 * time.Second
)

// Clocks measures the skew between this host and the managers. It uses the HTTP Date header, which has a resolution of
// one second.
type Clocks struct {
	mu    sync.Mutex
	skews map[string]Skew // by host:port
}

// Skew is the result for one manager.
type Skew struct {
	Ahead time.Duration // how far this host's clock is ahead
	at    time.Time
}

// String describes this host's clock, such as "5m0s behind".
func (s Skew) String() string {
	if s.Ahead < 0 {
		return fmt.Sprint(-s.Ahead.Round(time.Second), " behind")
	}
	return fmt.Sprint(s.Ahead.Round(time.Second), " ahead of")
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

// Reader wraps next and measures the skew to address on each response.
func (c *Clocks) Reader(address string, next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(req *http.Request) (*http.Response, error) {
		begin := time.Now()
		res, err := next.RoundTrip(req)
		if err != nil || time.Since(begin) >= maxTrip {
			return res, err
		}
		theirs, bad := http.ParseTime(res.Header.Get("Date"))
		if bad != nil {
			return res, nil
		}
		if skew := c.record(address, time.Now(), theirs); res.StatusCode == http.StatusForbidden && skew.Ahead.Abs() >= minSkew {
			// With this skew a valid certificate may appear invalid. An error here marks the manager as unreachable, so
			// containers get spare addresses.
			defer res.Body.Close()
			reason, _ := io.ReadAll(io.LimitReader(res.Body, MaxAnswer))
			if string(bytes.TrimSpace(reason)) == errOverdue.Error() {
				return nil, fmt.Errorf("it refuses this node's certificate, and this host's clock is %v its clock: "+
					"set the clock that is wrong", skew)
			}
			res.Body = io.NopCloser(bytes.NewReader(reason))
		}
		return res, nil
	})
}

func (c *Clocks) record(address string, ours, theirs time.Time) Skew {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.skews == nil {
		c.skews = map[string]Skew{}
	}
	c.skews[address] = Skew{Ahead: ours.Round(0).Sub(theirs), at: ours}
	return c.skews[address]
}

// Skews returns the recent differences of minSkew or more, by the address of the manager.
func (c *Clocks) Skews(now time.Time) map[string]Skew {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.skews, func(_ string, s Skew) bool { return now.Sub(s.at) > skewLasts || s.Ahead.Abs() < minSkew })
	return maps.Clone(c.skews)
}
